package tests

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"testing"

	"accede"
	"accede/accedepgx"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
)

// hidingDriver wraps the connections of pgx, as a tracing library does.
type hidingDriver struct{}

type hiddenConn struct{ driver.Conn }

func (hidingDriver) Open(name string) (driver.Conn, error) {
	conn, err := stdlib.GetDefaultDriver().Open(name)
	return hiddenConn{conn}, err
}

func init() { registerHooked("accede-hidden", hidingDriver{}) }

func withRaw(conn *sql.Conn, use func(*pgx.Conn) error) error {
	return conn.Raw(func(raw any) error {
		if own, ok := raw.(interface{ Conn() *pgx.Conn }); ok {
			return use(own.Conn())
		}
		inner := raw.(interface{ Unwrap() driver.Conn }).Unwrap()
		if hidden, ok := inner.(hiddenConn); ok {
			inner = hidden.Conn
		}
		return use(inner.(*stdlib.Conn).Conn())
	})
}

// insertRaw stays below the level that pgx traces.
func insertRaw(ctx context.Context, native *pgx.Conn, email string) error {
	return native.PgConn().ExecParams(ctx, insert, [][]byte{[]byte(email)}, nil, nil, nil).Read().Err
}

func TestRawConnectionNeverServesItsPreviousUser(t *testing.T) {
	for name, db := range map[string]*sql.DB{
		"pgx driver":     openWrapped(t, "pgx"),
		"wrapped driver": openSQL(t, "accede-hidden", requiredURL()),
		"OpenDB":         accedepgx.OpenDB(openPool(t, poolConfig(1))),
	} {
		t.Run(name, func(t *testing.T) {
			defer db.Close()
			db.SetMaxOpenConns(1)
			db.SetMaxIdleConns(1)
			rows, local := newCustomers(t), accede.Local(t.Context())
			write := func(acquiring, joining context.Context, name string) error {
				must(db.ExecContext(local, "SELECT 1"))
				conn := must(db.Conn(acquiring))
				defer conn.Close()
				return withRaw(conn, func(native *pgx.Conn) error {
					if joining != nil {
						check(t, accedepgx.Join(joining, native))
					}
					return insertRaw(t.Context(), native, rows.email(name))
				})
			}
			check(t, accede.Transaction(t.Context(), "raw", func(ctx context.Context) error { return write(ctx, nil, "kept") }))
			rollBack(t, func(ctx context.Context) error {
				refused(t, write(t.Context(), nil, "lost"))
				refused(t, write(local, nil, "acquired earlier"))
				return cmp.Or(
					write(ctx, nil, "undone"), write(local, ctx, "joined"), write(local, ctx, "joined again"),
					errorOf(db.ExecContext(local, insert, rows.email("login"))), write(ctx, local, "local"))
			})
			rows.expect("kept", "login", "local")
		})
	}
}

func TestRawWriteInAnEnclosingTransactionIsPendingOrRefused(t *testing.T) {
	db, rows := openWrapped(t, "pgx"), newCustomers(t)
	check(t, accede.Middleware{}.Serve(t.Context(), nil, func(request context.Context) error {
		enclose := func(before string, work func(context.Context, *pgx.Conn) error) error {
			conn := must(db.Conn(request))
			defer conn.Close()
			tx := must(conn.BeginTx(request, nil))
			defer tx.Rollback()
			must(tx.Exec(before))
			return accede.Transaction(request, "raw", func(ctx context.Context) error {
				return withRaw(conn, func(native *pgx.Conn) error { return work(ctx, native) })
			})
		}
		write := func(ctx context.Context, native *pgx.Conn) error { return insertRaw(ctx, native, rows.email("raw")) }
		stillOpen(t, enclose("SELECT 1", func(ctx context.Context, native *pgx.Conn) error {
			return cmp.Or(accedepgx.Join(ctx, native), write(ctx, native))
		}))
		refused(t, enclose("SELECT 1", write))
		refused(t, enclose("INSERT INTO note DEFAULT VALUES", write))
		return nil
	}))
}
