package sqlconn

import (
	"context"
	"database/sql/driver"
	"errors"
	"io"

	"accede/internal/session"
)

// Raw is a driver's connection, with the same methods whichever optional interfaces it has. It
// implements [session.Conn].
type Raw struct {
	Inner driver.Conn
	inTx  bool
}

// Status cannot rule out a local transaction that was begun with a statement instead of BeginTx.
func (r *Raw) Status() session.Status {
	if r.inTx {
		return session.Open
	}
	return session.Unknown
}

// IsClosed is false, because the wrapper releases the session before it closes the connection.
func (r *Raw) IsClosed() bool { return false }

func (r *Raw) Exec(ctx context.Context, query string) error {
	_, err := r.exec(ctx, query, nil)
	if !errors.Is(err, driver.ErrSkip) {
		return err
	}
	prepared, err := r.prepare(ctx, query)
	if err != nil {
		return err
	}
	defer prepared.Close()
	_, err = execPrepared(ctx, prepared, nil)
	return err
}

func (r *Raw) FindsRow(ctx context.Context, query string) (bool, error) {
	_, err := r.Value(ctx, query)
	if err == io.EOF {
		return false, nil
	}
	return err == nil, err
}

// Value returns the first value of a query with one column as text, or io.EOF if there is no row.
func (r *Raw) Value(ctx context.Context, query string) (string, error) {
	found, err := r.query(ctx, query, nil)
	if errors.Is(err, driver.ErrSkip) {
		var prepared driver.Stmt
		if prepared, err = r.prepare(ctx, query); err != nil {
			return "", err
		}
		defer prepared.Close()
		found, err = queryPrepared(ctx, prepared, nil)
	}
	if err != nil {
		return "", err
	}
	defer found.Close()
	row := make([]driver.Value, 1)
	if err := found.Next(row); err != nil {
		return "", err
	}
	if bytes, ok := row[0].([]byte); ok {
		return string(bytes), nil
	}
	text, _ := row[0].(string)
	return text, nil
}

// exec and query return driver.ErrSkip if the statement must be prepared.
func (r *Raw) exec(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	if inner, ok := r.Inner.(driver.ExecerContext); ok {
		return inner.ExecContext(ctx, query, args)
	}
	return nil, driver.ErrSkip
}

func (r *Raw) query(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	if inner, ok := r.Inner.(driver.QueryerContext); ok {
		return inner.QueryContext(ctx, query, args)
	}
	return nil, driver.ErrSkip
}

func (r *Raw) prepare(ctx context.Context, query string) (driver.Stmt, error) {
	if inner, ok := r.Inner.(driver.ConnPrepareContext); ok {
		return inner.PrepareContext(ctx, query)
	}
	return r.Inner.Prepare(query)
}

func (r *Raw) begin(ctx context.Context, opts driver.TxOptions) (driver.Tx, error) {
	if inner, ok := r.Inner.(driver.ConnBeginTx); ok {
		return inner.BeginTx(ctx, opts)
	}
	if opts != (driver.TxOptions{}) {
		return nil, errors.New("the driver supports neither isolation levels nor read-only transactions")
	}
	//lint:ignore SA1019 The driver has nothing newer.
	return r.Inner.Begin()
}
