// Package accedesql passes the XID of a context to `accede proxy`, for any PostgreSQL driver of
// database/sql, for go-sql-driver/mysql, and for the libraries that build on them, such as sqlx and GORM.
//
// Each statement joins the transaction of its context. Inside a [sql.Tx], a statement whose context
// has no XID stays in that of the Tx. Other databases cannot join, so connecting to them fails.
package accedesql

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"strings"

	"accede"
	"accede/internal/database"
	"accede/internal/gate"
	"accede/internal/scope"
	"accede/internal/session"
	"accede/internal/sqlconn"
)

const supported = "only PostgreSQL, MySQL and MariaDB behind accede proxy can join a global transaction; " +
	"open a database that is meant to stay outside with sql.Open"

// Open is like [sql.Open], for a driver that is registered under the given name.
func Open(driverName, dataSourceName string) (*sql.DB, error) {
	// database/sql has no other way to find a driver by its name. This does not connect.
	plain, err := sql.Open(driverName, dataSourceName)
	if err != nil {
		return nil, err
	}
	defer plain.Close()
	inner, err := wrappedDriver{plain.Driver()}.connector(dataSourceName)
	if err != nil {
		return nil, err
	}
	return openDB(newConnector(inner, dataSourceName)), nil
}

// OpenDB is like [sql.OpenDB].
func OpenDB(inner driver.Connector) *sql.DB { return openDB(newConnector(inner, "")) }

func openDB(hooked connector) *sql.DB {
	db := sql.OpenDB(hooked)
	hooked.entry.DB = Database(db)
	hooked.pool.Slots = sqlconn.NewSlots(db)
	hooked.pool.Gate = gate.NewSQL(hooked.pool.Slots.Limit)
	database.Register(hooked.entry)
	return db
}

// Database returns the argument of [accede.WithDatabase] for a database that this package or
// accedepgx has opened.
func Database(db *sql.DB) accede.Database { return database.SQL{DB: db} }

// Connector wraps a connector, for [sql.OpenDB]. Prefer [OpenDB]: a connector cannot see the size of its
// pool, so it has no pool gate, and a goroutine that waits for a decision counts toward SetMaxOpenConns.
func Connector(inner driver.Connector) driver.Connector { return register(newConnector(inner, "")) }

func register(hooked connector) connector {
	database.Register(hooked.entry)
	return hooked
}

// Driver wraps a driver, for [sql.Register]. Use it for a library that takes a driver's name.
// Like [Connector], it has no pool gate.
func Driver(inner driver.Driver) driver.Driver { return wrappedDriver{inner} }

type wrappedDriver struct{ inner driver.Driver }

func (d wrappedDriver) Open(name string) (driver.Conn, error) {
	return newConnector(named{d.inner, name}, name).Connect(context.Background())
}

func (d wrappedDriver) OpenConnector(name string) (driver.Connector, error) {
	inner, err := d.connector(name)
	if err != nil {
		return nil, err
	}
	return register(newConnector(inner, name)), nil
}

func (d wrappedDriver) connector(name string) (driver.Connector, error) {
	if modern, ok := d.inner.(driver.DriverContext); ok {
		return modern.OpenConnector(name)
	}
	return named{d.inner, name}, nil
}

// named is the connector of a driver that has none.
type named struct {
	driver driver.Driver
	name   string
}

func (n named) Connect(context.Context) (driver.Conn, error) { return n.driver.Open(n.name) }

func (n named) Driver() driver.Driver { return n.driver }

type connector struct {
	driver.Connector
	entry *database.Pool
	pool  *sqlconn.Pool
}

// newConnector takes the data source name, if it is known.
func newConnector(inner driver.Connector, name string) connector {
	address := session.AddressOf(addressIn(name))
	open := func(ctx context.Context) (*sqlconn.Raw, *session.Session, error) {
		conn, err := inner.Connect(ctx)
		if err != nil {
			address.NoteFailure(scope.From(ctx), err)
			return nil, nil, err
		}
		raw := sqlconn.NewRaw(conn)
		chosen, err := sessionOf(ctx, raw)
		if err != nil {
			return nil, nil, errors.Join(err, conn.Close())
		}
		chosen.NoteAddress(address)
		chosen.NoteLogin(name)
		if !chosen.IsMySQL() {
			chosen.NoteLogin(os.Getenv("PGOPTIONS"))
		}
		return raw, chosen, nil
	}
	return connector{inner, new(database.Pool), &sqlconn.Pool{Open: open}}
}

// addressIn returns the host and port in a URL or in a name for MySQL, or else the whole name.
func addressIn(name string) string {
	if parsed, err := url.Parse(name); err == nil && parsed.Port() != "" {
		return parsed.Host
	}
	if _, rest, isMySQL := strings.CutLast(name, "@tcp("); isMySQL {
		name, _, _ = strings.Cut(rest, ")")
	}
	return name
}

func (c connector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.pool.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return conn, nil
}

func sessionOf(ctx context.Context, raw *sqlconn.Raw) (*session.Session, error) {
	// First, because a pooler can make the questions below fail with a misleading error.
	if err := session.CheckPooler(raw); err != nil {
		return nil, err
	}
	// The connection may be hooked already, as in a pool of accedepgx. Two sessions would each
	// believe that they know the proxy's XID, so the first statement looks for an existing one.
	var adopted *session.Session
	adopt := func(existing *session.Session, _ string) error {
		adopted = existing
		return nil
	}
	// The server is asked, because a driver's type says nothing once a tracing library has wrapped it.
	version, err := raw.Value(session.WithCheck(ctx, adopt), "SELECT version()")
	if err != nil {
		return nil, fmt.Errorf("cannot tell the kind of the database: %w; %s", err, supported)
	}
	if adopted != nil {
		return adopted, nil
	}
	isMySQL := !strings.HasPrefix(version, "PostgreSQL")
	if isMySQL {
		// MySQL's version is only a number.
		if _, err := raw.Value(ctx, "SELECT @@innodb_lock_wait_timeout"); err != nil {
			return nil, fmt.Errorf("the database has the version %.60q and is not MySQL: %w; %s", version, err, supported)
		}
	}
	created := session.New(raw)
	return created, created.FindProxy(ctx, isMySQL)
}

// Close is called by [sql.DB.Close].
func (c connector) Close() error {
	database.Unregister(c.entry)
	c.pool.Gate.Close()
	if inner, ok := c.Connector.(io.Closer); ok {
		return inner.Close()
	}
	return nil
}
