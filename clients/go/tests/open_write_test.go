package tests

import (
	"cmp"
	"context"
	"net"
	"testing"

	"accede"
	"accede/accedepgx"
	"accede/accedesql"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/jackc/pgx/v5/tracelog"
)

const insertInSelect = "WITH added AS (" + insert + " RETURNING id) SELECT id FROM added"

func stillOpen(t *testing.T, err error) {
	t.Helper()
	rolledBack(t, err, "commit it inside")
	contains(t, why(as[*accede.RolledBackError](t, err).XID), "still open")
}

func TestOpenWriteOfDatabaseSQLRollsTheTransactionBack(t *testing.T) {
	db, rows := accedepgx.OpenDB(openPool(t, poolConfig(2))), newCustomers(t)
	defer db.Close()
	tx := must(db.Begin())
	defer tx.Rollback()
	stillOpen(t, accede.Transaction(t.Context(), "open", func(ctx context.Context) error {
		must(db.ExecContext(ctx, insert, rows.email("undone")))
		must(must(tx.Prepare(insert)).ExecContext(ctx, rows.email("late")))
		must(tx.Exec("SELECT 1"))
		check(t, accede.Transaction(accede.Suspend(ctx), "other", nothing))
		return nil
	}))
	contains(t, as[error](t, tx.Commit()).Error(), "40000")
	rows.expect()
}

func TestOpenWriteOfPgxRollsTheTransactionBack(t *testing.T) {
	for name, write := range map[string]func(context.Context, pgx.Tx, string) error{
		"query": func(ctx context.Context, tx pgx.Tx, email string) error {
			return tx.QueryRow(ctx, insert+" RETURNING id", email).Scan(new(int))
		},
		"select": func(ctx context.Context, tx pgx.Tx, email string) error {
			return errorOf(tx.Exec(ctx, insertInSelect, email))
		},
		"batch": func(ctx context.Context, tx pgx.Tx, email string) error {
			var batch pgx.Batch
			batch.Queue(insert, email)
			batch.Queue("SELECT 1")
			return tx.SendBatch(ctx, &batch).Close()
		},
		"copy": func(ctx context.Context, tx pgx.Tx, email string) error {
			return errorOf(tx.CopyFrom(ctx, pgx.Identifier{"customer"}, []string{"email"}, pgx.CopyFromRows([][]any{{email}})))
		},
	} {
		t.Run(name, func(t *testing.T) {
			pool, rows := openPool(t, poolConfig(1)), newCustomers(t)
			var tx pgx.Tx
			err := accede.Transaction(t.Context(), "open", func(ctx context.Context) error {
				tx = must(pool.Begin(ctx))
				return write(ctx, tx, rows.email("late"))
			})
			contains(t, as[error](t, tx.Commit(t.Context())).Error(), "40000")
			stillOpen(t, err)
			rows.expect()
		})
	}
}

func TestOpenReadOrEndedWriteDoesNotPreventTheCommit(t *testing.T) {
	config, rows, traced := poolConfig(2), newCustomers(t), false
	config.ConnConfig.Tracer = &tracelog.TraceLog{LogLevel: tracelog.LogLevelInfo, Logger: tracelog.LoggerFunc(
		func(_ context.Context, _ tracelog.LogLevel, _ string, data map[string]any) {
			traced = traced || data["sql"] == insert
		})}
	pool := openPool(t, config)
	held := must(pool.Acquire(t.Context()))
	defer held.Release()
	check(t, accede.Transaction(t.Context(), "reads", func(ctx context.Context) error {
		// This rollback is never sent. pgx closes the connection instead.
		dropped := must(pool.Begin(ctx))
		must(dropped.Exec(ctx, "SELECT 1"))
		as[error](t, dropped.Rollback(canceled(ctx)))

		return cmp.Or(
			accedepgx.Join(ctx, held.Conn()),
			pgx.BeginFunc(ctx, held, func(tx pgx.Tx) error { return errorOf(tx.Exec(ctx, insert, rows.email("kept"))) }),
			errorOf(must(held.Begin(ctx)).Exec(ctx, "SELECT id FROM note FOR UPDATE")))
	}))
	must(held.Exec(t.Context(), "COMMIT"))
	equal(t, traced, true)
	rows.expect("kept")
}

func TestLostProxyIsNotBlamedOnTheApplication(t *testing.T) {
	config := must(pgx.ParseConfig(requiredURL()))
	var socket net.Conn
	config.DialFunc = func(ctx context.Context, network, address string) (_ net.Conn, err error) {
		socket, err = new(net.Dialer).DialContext(ctx, network, address)
		return socket, err
	}
	db, rows := accedesql.OpenDB(stdlib.GetConnector(*config)), newCustomers(t)
	defer db.Close()
	conn := must(db.Conn(t.Context()))
	defer conn.Close()
	rolledBack(t, accede.Transaction(t.Context(), "cut off", func(ctx context.Context) error {
		for _, statement := range []string{"BEGIN", "INSERT INTO customer (email) VALUES ('" + rows.email("undone") + "')", "COMMIT"} {
			must(conn.ExecContext(ctx, statement))
		}
		return socket.Close()
	}), "check that the proxy is running")
	rows.expect()
}
