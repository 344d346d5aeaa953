package accedepgx

import (
	"context"
	"database/sql"
	"database/sql/driver"

	"accede/internal/session"
	"accede/internal/sqlconn"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
)

// Join must find the session of a connection that accedesql has opened, which cannot import pgx.
func init() {
	sqlconn.ShareSession = func(inner driver.Conn, s *session.Session) {
		if standard, ok := inner.(*stdlib.Conn); ok {
			standard.Conn().PgConn().CustomData()[sessionKey] = s
		}
	}
}

// OpenDB returns a database on the pool in which each statement joins the transaction of its
// context. Inside a [sql.Tx], a statement whose context has no XID stays in that of the Tx.
// Closing the database does not close the pool.
//
// Use it instead of [stdlib.OpenDBFromPool]. After SetMaxIdleConns or SetMaxOpenConns, database/sql
// passes connections between callers without the pool's hooks, so a statement that has lost its
// context would run in the transaction of an earlier caller.
func OpenDB(pool *pgxpool.Pool, opts ...stdlib.OptionOpenDB) *sql.DB {
	inner := stdlib.GetPoolConnector(pool, opts...)
	shared := &sqlconn.Pool{Open: func(ctx context.Context) (*sqlconn.Raw, *session.Session, error) {
		opened, err := inner.Connect(ctx)
		if err != nil {
			return nil, nil, err
		}
		return sqlconn.NewRaw(opened), sessionOf(opened.(*stdlib.Conn).Conn()), nil
	}}
	db := sql.OpenDB(connector{inner, shared})
	shared.Slots = sqlconn.NewSlots(db)
	db.SetMaxIdleConns(0) // idle connections belong to the pool
	return db
}

type connector struct {
	driver.Connector
	pool *sqlconn.Pool
}

func (c connector) Connect(ctx context.Context) (driver.Conn, error) {
	opened, err := c.pool.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return conn{opened}, nil
}

// Embedded under another name, so that the field does not hide the method Conn.
type wrapped = sqlconn.Conn

type conn struct{ *wrapped }

// Conn is for [sql.Conn.Raw].
func (c conn) Conn() *pgx.Conn { return c.Unwrap().(*stdlib.Conn).Conn() }
