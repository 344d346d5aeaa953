// Package sqlconn wraps a connection of any database/sql driver, so that its session sees each use.
package sqlconn

import (
	"context"
	"database/sql/driver"
	"errors"
	"log/slog"

	"accede/internal/gate"
	"accede/internal/scope"
	"accede/internal/session"
)

// Conn is a wrapped connection.
type Conn struct {
	pool     *Pool
	raw      *Raw // checkOut may replace it, along with its session
	session  *session.Session
	acquirer *scope.Scope // of the context that took it from the pool, if database/sql has said so
	ticket   *gate.Ticket
	prepared int // the statements that are open
	isOpen   bool
	isUsed   bool // since it was taken from the pool
	broken   bool
}

// ShareSession lets the hooks for one driver find the session of a wrapped connection. Only an init
// function may set it.
var ShareSession = func(driver.Conn, *session.Session) {}

// Unwrap returns the driver's own connection, for [database/sql.Conn.Raw].
func (c *Conn) Unwrap() driver.Conn {
	c.isUsed = true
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
			err = asBadConn(err)
		}
	}
	return err
}

// start is [session.Session.Start] for database/sql.
func (c *Conn) start(ctx context.Context, text string) (context.Context, *session.Statement, error) {
	if err := c.beforeUse(ctx); err != nil {
		return ctx, nil, err
	}
	ctx, statement, err := c.session.Start(ctx, text)
	return ctx, statement, c.notSent(ctx, err)
}

// exec sends a statement that is over when send returns.
func (c *Conn) exec(ctx context.Context, text string, send func(context.Context) (driver.Result, error)) (result driver.Result, err error) {
	ctx, statement, err := c.start(ctx, text)
	if err != nil {
		return nil, err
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
	ctx, statement, err := c.start(ctx, text)
	if err != nil {
		return nil, err
	}
	inner, err := send(ctx)
	if err != nil {
		return nil, statement.End(err)
	}
	statement.MayBeRead()
	return wrapRows(inner, statement), nil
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
	if err := c.beforeUse(ctx); err != nil {
		return nil, err
	}
	ctx, statement, err := c.session.StartPreparing(ctx, query)
	if err != nil {
		return nil, c.notSent(ctx, err)
	}
	inner, err := c.raw.prepare(ctx, query)
	if err = statement.End(err); err != nil {
		return nil, err
	}
	c.prepared++
	return stmt{inner, c, query}, nil
}

func (c *Conn) Begin() (driver.Tx, error) {
	return c.BeginTx(context.Background(), driver.TxOptions{})
}

func (c *Conn) BeginTx(ctx context.Context, opts driver.TxOptions) (driver.Tx, error) {
	ctx, statement, err := c.start(ctx, "begin")
	if err != nil {
		return nil, err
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
	// A waiter cannot close a connection with prepared statements, but database/sql can. Its last attempt
	// waits without a connection.
	if c.prepared > 0 && scope.From(ctx).IsOver() && !c.passesSoon(ctx) {
		return driver.ErrBadConn
	}
	if err := c.checkOut(ctx); err != nil {
		return asBadConn(err)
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
	c.acquirer, c.ticket, c.isUsed = nil, nil, false
	inner, ok := c.raw.Inner.(driver.Validator)
	return !c.broken && (!ok || inner.IsValid())
}

func (c *Conn) Close() error {
	defer c.ticket.Release()
	return c.disconnect()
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
