package tests

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"sync/atomic"
	"testing"

	"accede"
	"accede/accedepgx"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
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

func TestConnectionAcquiredEarlierFollowsEachStatement(t *testing.T) {
	held := must(openPool(t, poolConfig(1)).Acquire(accede.Local(t.Context())))
	defer held.Release()
	config := must(pgx.ParseConfig(requiredURL()))
	accedepgx.ConfigureConn(config)
	single := must(pgx.ConnectConfig(t.Context(), config))
	defer single.Close(t.Context())
	for _, conn := range []*pgx.Conn{held.Conn(), single} {
		rows := newCustomers(t)
		var leaked context.Context
		rollBack(t, func(ctx context.Context) error {
			leaked = ctx
			var batch pgx.Batch
			batch.Queue(insert, rows.email("batch"))
			return cmp.Or(
				errorOf(conn.Exec(ctx, insert, rows.email("exec"))),
				errorOf(conn.Exec(accede.Local(ctx), "INSERT INTO note DEFAULT VALUES")),
				conn.SendBatch(ctx, &batch).Close())
		})
		refused(t, errorOf(conn.Exec(leaked, insert, rows.email("late"))))
		must(conn.Exec(accede.Local(leaked), insert, rows.email("local")))
		rows.expect("local")
	}
}

type countingConn struct {
	net.Conn
	sends *atomic.Int32
}

func (c countingConn) Write(data []byte) (int, error) {
	c.sends.Add(1)
	return c.Conn.Write(data)
}

func TestGuardsAddNoRoundTripToACommittedTransaction(t *testing.T) {
	var sends atomic.Int32
	config := poolConfig(1)
	config.ShouldPing = func(context.Context, pgxpool.ShouldPingParams) bool { return false }
	config.ConnConfig.AfterNetConnect = func(_ context.Context, _ *pgconn.Config, conn net.Conn) (net.Conn, error) {
		return countingConn{conn, &sends}, nil
	}
	db := accedepgx.OpenDB(openPool(t, config))
	defer db.Close()
	// A connection's first XID makes it ask whether it bypasses the proxy.
	check(t, accede.Transaction(t.Context(), "first", db.PingContext))
	for _, query := range []string{"SELECT 1", "INSERT INTO note DEFAULT VALUES"} {
		sends.Store(0)
		succeeds(t, func(w http.ResponseWriter, r *http.Request) {
			tx := must(db.BeginTx(r.Context(), nil))
			defer tx.Rollback()
			must(tx.Exec(query))
			w.WriteHeader(http.StatusOK)
			tx.Commit()
		})
		equal(t, sends.Load(), 4) // SET, BEGIN, the statement and COMMIT
	}
}

func TestStatementWithoutAContextFollowsTheAcquiringOne(t *testing.T) {
	pool, rows := openPool(t, poolConfig(1)), newCustomers(t)
	var held *pgxpool.Conn
	check(t, accede.Transaction(t.Context(), "acquires", func(ctx context.Context) error {
		held = must(pool.Acquire(ctx))
		as[error](t, errorOf(held.CopyFrom(ctx, pgx.Identifier{"missing"}, []string{"a"}, pgx.CopyFromRows(nil))))
		return errorOf(held.Exec(context.Background(), insert, rows.email("kept")))
	}))
	defer held.Release()
	refused(t, errorOf(held.Exec(context.Background(), insert, rows.email("late"))))
	rows.expect("kept")
}
