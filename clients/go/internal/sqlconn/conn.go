// Package sqlconn wraps a connection of any database/sql driver, so that its session sees each use.
package sqlconn

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"log/slog"

	"accede/internal/gate"
	"accede/internal/scope"
	"accede/internal/session"
)

// Conn is a wrapped connection.
type Conn struct {
	raw      *Raw
	session  *session.Session
	acquirer *scope.Scope // of the context that took it from the pool, if database/sql has said so
	broken   bool
	gate     *gate.SQL // may be nil
	ticket   *gate.Ticket
}

// ShareSession lets the hooks for one driver find the session of a wrapped connection. Only an init
// function may set it.
var ShareSession = func(driver.Conn, *session.Session) {}

// New wraps a connection that was opened with ctx. The session must be the only one for it.
func New(ctx context.Context, raw *Raw, s *session.Session) *Conn {
	// database/sql passes a connection between callers, so it is not bound to the one that opened it.
	s.Release()
	ShareSession(raw.Inner, s)
	return &Conn{raw: raw, session: s, acquirer: scope.From(ctx)}
}

// SetGate gives a new connection its pool's gate, and the ticket with which it was opened.
func SetGate(c *Conn, g *gate.SQL, ticket *gate.Ticket) { c.gate, c.ticket = g, ticket }

// Unwrap returns the driver's own connection, for [database/sql.Conn.Raw].
func (c *Conn) Unwrap() driver.Conn {
	// After a failure, a connection to the proxy for PostgreSQL is lost or its local transaction has failed, so it cannot write.
	if err := c.session.Expose(c.acquirer); err != nil {
		c.broken = true
		if c.session.IsMySQL() || c.session.IsDirect() {
			slog.Error("accede: closed a connection instead of passing it to Conn.Raw", "reason", err)
			c.raw.Inner.Close()
		}
	}
	return c.raw.Inner
}

// notSent takes the reason why a statement did not start, and returns it for database/sql.
func (c *Conn) notSent(ctx context.Context, err error) error {
	if errors.As(err, new(*session.TellError)) && !c.raw.inTx {
		// MySQL's driver would return it to the pool with the local transaction that keeps it in another XID.
		c.broken = c.broken || c.session.IsMySQL()
		if session.SQLState(err) != session.Refused && ctx.Err() == nil {
			// The statement was not sent, so database/sql may retry it on another connection.
			err = fmt.Errorf("%w: %w", driver.ErrBadConn, err)
		}
	}
	return err
}

// exec sends a statement that is over when send returns.
func (c *Conn) exec(ctx context.Context, text string, send func(context.Context) (driver.Result, error)) (result driver.Result, err error) {
	ctx, statement, err := c.session.Start(ctx, text)
	if err != nil {
		return nil, c.notSent(ctx, err)
	}
	defer func() { err = statement.End(err) }()
	if result, err = send(ctx); err == nil && result != nil {
		if count, err := result.RowsAffected(); err == nil && count == 0 {
			statement.HasNoRows()
		}
	}
	return result, err
}

// query sends a statement that is over when its rows are closed.
func (c *Conn) query(ctx context.Context, text string, send func(context.Context) (driver.Rows, error)) (driver.Rows, error) {
	ctx, statement, err := c.session.Start(ctx, text)
	if err != nil {
		return nil, c.notSent(ctx, err)
	}
	inner, err := send(ctx)
	if err != nil {
		return nil, statement.End(err)
	}
	statement.MayBeRead()
	return &rows{Rows: inner, statement: statement}, nil
}

func (c *Conn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	return c.exec(ctx, query, func(ctx context.Context) (driver.Result, error) {
		return c.raw.exec(ctx, query, args)
	})
}

func (c *Conn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	return c.query(ctx, query, func(ctx context.Context) (driver.Rows, error) { return c.raw.query(ctx, query, args) })
}

func (c *Conn) Prepare(query string) (driver.Stmt, error) {
	return c.PrepareContext(context.Background(), query)
}

func (c *Conn) PrepareContext(ctx context.Context, query string) (driver.Stmt, error) {
	ctx, statement, err := c.session.StartPreparing(ctx, query)
	if err != nil {
		return nil, c.notSent(ctx, err)
	}
	inner, err := c.raw.prepare(ctx, query)
	if err = statement.End(err); err != nil {
		return nil, err
	}
	return stmt{inner, c, query}, nil
}

func (c *Conn) Begin() (driver.Tx, error) {
	return c.BeginTx(context.Background(), driver.TxOptions{})
}

func (c *Conn) BeginTx(ctx context.Context, opts driver.TxOptions) (driver.Tx, error) {
	ctx, statement, err := c.session.Start(ctx, "begin")
	if err != nil {
		return nil, c.notSent(ctx, err)
	}
	inner, err := c.raw.begin(ctx, opts)
	c.raw.inTx = c.raw.inTx || err == nil
	if err = statement.End(err); err != nil {
		return nil, err
	}
	return tx{inner, c}, nil
}

func (c *Conn) Ping(ctx context.Context) error {
	if inner, ok := c.raw.Inner.(driver.Pinger); ok {
		return c.session.Chore(func() error { return inner.Ping(ctx) })
	}
	return nil
}

func (c *Conn) CheckNamedValue(value *driver.NamedValue) error {
	if inner, ok := c.raw.Inner.(driver.NamedValueChecker); ok {
		return inner.CheckNamedValue(value)
	}
	return driver.ErrSkip
}

// ResetSession is called with the context of the next user.
func (c *Conn) ResetSession(ctx context.Context) error {
	user := scope.PoolUserOf(ctx)
	c.gate.NoteUse(user)
	if user != nil && c.gate.IsInDriver() {
		var mayGo bool
		if c.ticket, mayGo = c.gate.TryEnter(user); !mayGo {
			// A waiter must not keep a connection to the server. The last try of database/sql opens a new
			// one, and waits before it does.
			return driver.ErrBadConn
		}
	}
	c.acquirer = scope.From(ctx)
	if inner, ok := c.raw.Inner.(driver.SessionResetter); ok {
		return inner.ResetSession(ctx)
	}
	return nil
}

// IsValid is called whenever the connection returns to the pool of database/sql.
func (c *Conn) IsValid() bool {
	c.session.Release()
	c.ticket.Release()
	c.acquirer, c.ticket = nil, nil
	inner, ok := c.raw.Inner.(driver.Validator)
	return !c.broken && (!ok || inner.IsValid())
}

func (c *Conn) Close() error {
	c.session.Release()
	defer c.ticket.Release()
	return c.raw.Inner.Close()
}

type tx struct {
	inner driver.Tx
	conn  *Conn
}

func (t tx) Commit() error {
	if err := t.conn.session.Failure(); err != nil {
		// The connection is dropped if this fails.
		_ = t.Rollback()
		return err
	}
	return t.end("commit", t.inner.Commit)
}

// Rollback is a chore, because database/sql calls it in the background when a context ends.
func (t tx) Rollback() error {
	err := t.conn.session.Chore(func() error { return t.end("rollback", t.inner.Rollback) })
	t.conn.broken = t.conn.broken || err != nil
	return err
}

func (t tx) end(text string, send func() error) error {
	_, statement, err := t.conn.session.Start(context.Background(), text)
	if err != nil {
		t.conn.broken = true
		return err
	}
	err = send()
	t.conn.raw.inTx = false
	return statement.End(err)
}
