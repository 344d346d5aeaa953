package tests

import (
	"cmp"
	"context"
	"testing"

	"accede"
	"accede/accedepgx"

	"github.com/jackc/pgx/v5"
)

func TestOwnHooksAreKeptAndRunInTheRightTransaction(t *testing.T) {
	for _, hook := range []string{"PrepareConn", "BeforeAcquire"} {
		t.Run(hook, func(t *testing.T) {
			config, rows := poolConfig(1), newCustomers(t)
			name, released := "undone", make(chan error, 2)
			acquire := func(ctx context.Context, conn *pgx.Conn) error {
				return errorOf(conn.Exec(ctx, insert, rows.email(name)))
			}
			if hook == "PrepareConn" {
				config.PrepareConn = func(ctx context.Context, conn *pgx.Conn) (bool, error) { return true, acquire(ctx, conn) }
			} else {
				//lint:ignore SA1019 Existing services still set it.
				config.BeforeAcquire = func(ctx context.Context, conn *pgx.Conn) bool { return acquire(ctx, conn) == nil }
			}
			config.AfterRelease = func(conn *pgx.Conn) bool {
				released <- errorOf(conn.Exec(context.Background(), insert, rows.email("released")))
				return true
			}
			pool := openPool(t, config)
			rollBack(t, pool.Ping)
			refused(t, <-released)
			name = "kept"
			check(t, accede.Transaction(t.Context(), "hooks", pool.Ping))
			refused(t, <-released)
			rows.expect("kept")
		})
	}
}

func TestHeldConnectionMovesBetweenTransactions(t *testing.T) {
	pool, rows := openPool(t, poolConfig(2)), newCustomers(t)
	native := must(pool.Acquire(t.Context()))
	defer native.Release()
	db := accedepgx.OpenDB(pool)
	defer db.Close()
	standard := must(db.Conn(t.Context()))
	defer standard.Close()
	check(t, standard.Raw(func(raw any) error { return raw.(interface{ Conn() *pgx.Conn }).Conn().Ping(t.Context()) }))
	write := func(name string) func(context.Context) error {
		return func(ctx context.Context) error {
			return cmp.Or(
				accedepgx.Join(ctx, native.Conn()),
				errorOf(native.Exec(ctx, insert, rows.email(name+"-pgx"))),
				errorOf(standard.ExecContext(ctx, insert, rows.email(name+"-sql"))))
		}
	}
	check(t, accede.Transaction(t.Context(), "held", write("kept")))
	rollBack(t, write("undone"))
	refused(t, write("lost")(t.Context()))
	rows.expect("kept-pgx", "kept-sql")
}

func TestLocalTransactionCannotServeTwoGlobalOnes(t *testing.T) {
	db, rows := accedepgx.OpenDB(openPool(t, poolConfig(1))), newCustomers(t)
	defer db.Close()
	rollBack(t, func(ctx context.Context) error {
		tx := must(db.BeginTx(ctx, nil))
		defer tx.Rollback()
		must(tx.Exec(insert, rows.email("outer")))
		refused(t, accede.Transaction(accede.Suspend(ctx), "inner", func(ctx context.Context) error {
			return errorOf(tx.ExecContext(ctx, insert, rows.email("inner")))
		}))
		return nil
	})
	rows.expect()
}

func TestBrokenConnectionIsReplaced(t *testing.T) {
	pool, rows := openPool(t, poolConfig(1)), newCustomers(t)
	held := must(pool.Acquire(t.Context()))
	held.Conn().PgConn().Conn().Close()
	held.Release()
	check(t, accede.Transaction(t.Context(), "reconnects", func(ctx context.Context) error {
		return errorOf(pool.Exec(ctx, insert, rows.email("kept")))
	}))
	rows.expect("kept")
}

func TestWriteAfterTheDecisionFails(t *testing.T) {
	pool, rows := openPool(t, poolConfig(1)), newCustomers(t)
	var leaked context.Context
	check(t, accede.Transaction(t.Context(), "leaks", func(ctx context.Context) error {
		leaked = ctx
		return nil
	}))
	contains(t, as[error](t, errorOf(pool.Exec(leaked, insert, rows.email("late")))).Error(), "40000")
	rows.expect()
}
