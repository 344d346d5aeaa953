package accedepgx

import (
	"context"
	"database/sql"
	"database/sql/driver"

	"accede"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
)

// OpenDB returns a database on the pool in which each statement joins the transaction of its
// context. Inside a [sql.Tx], a statement whose context has no XID stays in that of the Tx.
// Closing the database does not close the pool.
//
// Use it instead of [stdlib.OpenDBFromPool]. After SetMaxIdleConns or SetMaxOpenConns, database/sql
// passes connections between callers without the pool's hooks, so they would keep the wrong XID.
func OpenDB(pool *pgxpool.Pool, opts ...stdlib.OptionOpenDB) *sql.DB {
	db := sql.OpenDB(connector{stdlib.GetPoolConnector(pool, opts...)})
	db.SetMaxIdleConns(0) // idle connections belong to the pool
	return db
}

type connector struct{ driver.Connector }

func (c connector) Connect(ctx context.Context) (driver.Conn, error) {
	inner, err := c.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return conn{inner.(*stdlibConn)}, nil
}

// Embedded under another name, so that the field does not hide the method Conn.
type stdlibConn = stdlib.Conn

type conn struct{ *stdlibConn }

func (c conn) join(ctx context.Context) error {
	// Tx.Exec and Tx.Query pass the background context.
	if accede.CurrentXID(ctx) == 0 && c.Conn().PgConn().TxStatus() != 'I' {
		return nil
	}
	err := Join(ctx, c.Conn())
	if err != nil && isLost(ctx, c.Conn()) {
		return driver.ErrBadConn // the statement was not sent, so database/sql may retry it
	}
	return err
}

func (c conn) BeginTx(ctx context.Context, opts driver.TxOptions) (driver.Tx, error) {
	if err := c.join(ctx); err != nil {
		return nil, err
	}
	return c.stdlibConn.BeginTx(ctx, opts)
}

func (c conn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	if err := c.join(ctx); err != nil {
		return nil, err
	}
	return c.stdlibConn.ExecContext(ctx, query, args)
}

func (c conn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	if err := c.join(ctx); err != nil {
		return nil, err
	}
	return c.stdlibConn.QueryContext(ctx, query, args)
}

func (c conn) PrepareContext(ctx context.Context, query string) (driver.Stmt, error) {
	if err := c.join(ctx); err != nil {
		return nil, err
	}
	inner, err := c.stdlibConn.PrepareContext(ctx, query)
	if err != nil {
		return nil, err
	}
	return stmt{inner.(*stdlib.Stmt), c}, nil
}

// A prepared statement outlives the transaction in which it was prepared.
type stmt struct {
	*stdlib.Stmt
	conn conn
}

func (s stmt) ExecContext(ctx context.Context, args []driver.NamedValue) (driver.Result, error) {
	if err := s.conn.join(ctx); err != nil {
		return nil, err
	}
	return s.Stmt.ExecContext(ctx, args)
}

func (s stmt) QueryContext(ctx context.Context, args []driver.NamedValue) (driver.Rows, error) {
	if err := s.conn.join(ctx); err != nil {
		return nil, err
	}
	return s.Stmt.QueryContext(ctx, args)
}
