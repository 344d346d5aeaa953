package sqlconn

import (
	"context"
	"database/sql/driver"
	"errors"
)

// stmt takes its XID from each execution, because it outlives the transaction that prepared it.
type stmt struct {
	driver.Stmt
	conn *Conn
	text string
}

func (s stmt) ExecContext(ctx context.Context, args []driver.NamedValue) (driver.Result, error) {
	return s.conn.exec(ctx, s.text, func(ctx context.Context) (driver.Result, error) {
		return execPrepared(ctx, s.Stmt, args)
	})
}

func (s stmt) QueryContext(ctx context.Context, args []driver.NamedValue) (driver.Rows, error) {
	return s.conn.query(ctx, s.text, func(ctx context.Context) (driver.Rows, error) { return queryPrepared(ctx, s.Stmt, args) })
}

func (s stmt) CheckNamedValue(value *driver.NamedValue) error {
	if inner, ok := s.Stmt.(driver.NamedValueChecker); ok {
		return inner.CheckNamedValue(value)
	}
	return s.conn.CheckNamedValue(value)
}

func (s stmt) Close() error {
	s.conn.prepared--
	return s.conn.session.Chore(s.Stmt.Close)
}

func execPrepared(ctx context.Context, prepared driver.Stmt, args []driver.NamedValue) (driver.Result, error) {
	if inner, ok := prepared.(driver.StmtExecContext); ok {
		return inner.ExecContext(ctx, args)
	}
	values, err := positional(ctx, args)
	if err != nil {
		return nil, err
	}
	//lint:ignore SA1019 The statement has nothing newer, like that of lib/pq for COPY.
	return prepared.Exec(values)
}

func queryPrepared(ctx context.Context, prepared driver.Stmt, args []driver.NamedValue) (driver.Rows, error) {
	if inner, ok := prepared.(driver.StmtQueryContext); ok {
		return inner.QueryContext(ctx, args)
	}
	values, err := positional(ctx, args)
	if err != nil {
		return nil, err
	}
	//lint:ignore SA1019 The statement has nothing newer.
	return prepared.Query(values)
}

// positional prepares a call of a method that takes neither names nor a context.
func positional(ctx context.Context, args []driver.NamedValue) ([]driver.Value, error) {
	values := make([]driver.Value, len(args))
	for i, arg := range args {
		if arg.Name != "" {
			return nil, errors.New("the driver does not support named parameters")
		}
		values[i] = arg.Value
	}
	return values, ctx.Err()
}
