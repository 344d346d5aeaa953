package sqlconn

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"reflect"

	"accede/internal/session"
)

// Raw is a driver's connection, with the same methods whichever optional interfaces it has. It
// implements [session.Conn].
type Raw struct {
	Inner  driver.Conn
	inTx   bool
	pgConn pgConn // nil unless the driver is pgx
}

type pgConn interface {
	ParameterStatus(name string) string
	PID() uint32
	IsClosed() bool
}

// NewRaw uses reflection to find the parameters of pgx, which this package must not import.
func NewRaw(inner driver.Conn) *Raw {
	get := func(method reflect.Value) reflect.Value {
		if !method.IsValid() || method.Type().NumIn() != 0 || method.Type().NumOut() != 1 {
			return reflect.ValueOf(struct{}{})
		}
		return method.Call(nil)[0]
	}
	raw, value := &Raw{Inner: inner}, reflect.ValueOf(inner)
	if value.Type().String() == "*stdlib.Conn" {
		raw.pgConn, _ = get(get(value.MethodByName("Conn")).MethodByName("PgConn")).Interface().(pgConn)
	}
	return raw
}

func (r *Raw) Parameter(name string) (string, bool) {
	if r.pgConn == nil {
		return "", false
	}
	return r.pgConn.ParameterStatus(name), true
}

func (r *Raw) PID() uint32 { return r.pgConn.PID() }

func (r *Raw) IsBroken() bool {
	if r.pgConn != nil {
		return r.pgConn.IsClosed()
	}
	validator, ok := r.Inner.(driver.Validator)
	return ok && !validator.IsValid()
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
	var text []byte
	for row := make([]driver.Value, len(found.Columns())); ; {
		if err := found.Next(row); err == io.EOF {
			return string(text), nil
		} else if err != nil {
			return "", err
		}
		if value := row[len(row)-1]; value != nil {
			text = fmt.Appendf(text, "%s", value)
		}
	}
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
