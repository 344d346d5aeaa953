package tests

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"

	"accede"
	"accede/accedepgx"
	"accede/accedesql"

	"github.com/jmoiron/sqlx"
	"github.com/lib/pq"
)

// openTx is a local transaction of any hooked driver.
type openTx struct {
	exec             func(ctx context.Context, query string, args ...any) error
	commit, rollBack func() error
	publish          func(context.Context, accede.Message) (string, error)
	receive          func(*http.Request, *accede.Verifier, string) (*accede.Received, error)
}

type beginner func(context.Context) openTx

func openWrapped(t *testing.T, driverName string) *sql.DB {
	db := must(accedesql.Open(driverName, requiredURL()))
	t.Cleanup(func() { db.Close() })
	return db
}

func sqlBeginner(db *sql.DB) beginner {
	return func(ctx context.Context) openTx {
		tx := must(db.BeginTx(ctx, nil))
		return openTx{
			func(ctx context.Context, query string, args ...any) error {
				return errorOf(tx.ExecContext(ctx, query, args...))
			},
			tx.Commit, tx.Rollback,
			func(ctx context.Context, m accede.Message) (string, error) {
				return accede.Publish(ctx, tx, accede.PostgreSQL, m)
			},
			func(r *http.Request, v *accede.Verifier, name string) (*accede.Received, error) {
				return accede.Receive(r, tx, accede.PostgreSQL, v, name)
			},
		}
	}
}

func pgxBeginner(t *testing.T) beginner {
	pool := openPool(t, poolConfig(4))
	return func(ctx context.Context) openTx {
		tx := must(pool.Begin(ctx))
		return openTx{
			func(ctx context.Context, query string, args ...any) error {
				return errorOf(tx.Exec(ctx, query, args...))
			},
			func() error { return tx.Commit(ctx) },
			func() error { return tx.Rollback(ctx) },
			func(ctx context.Context, m accede.Message) (string, error) { return accedepgx.Publish(ctx, tx, m) },
			func(r *http.Request, v *accede.Verifier, name string) (*accede.Received, error) {
				return accedepgx.Receive(r, tx, v, name)
			},
		}
	}
}

// oldDriver hides all optional interfaces of its connections.
type oldDriver struct{ pq.Driver }

func (d oldDriver) Open(name string) (driver.Conn, error) {
	conn, err := d.Driver.Open(name)
	return struct{ driver.Conn }{conn}, err
}

func init() {
	sql.Register("old", struct{ driver.Driver }{oldDriver{}})
	sql.Register("strange", struct{ driver.Driver }{strangeDriver{}})
	registerHooked("accede-postgres", pq.Driver{})
}

// registerHooked does nothing for a test that runs alone, which needs a process that has hooked nothing.
func registerHooked(name string, inner driver.Driver) {
	if os.Getenv("ACCEDE_TEST_ALONE") == "" {
		sql.Register(name, accedesql.Driver(inner))
	}
}

func eachDriver(t *testing.T, test func(t *testing.T, begin beginner, rows customers)) {
	for name, open := range map[string]func(*testing.T) beginner{
		"pgx":        pgxBeginner,
		"OpenDB":     func(t *testing.T) beginner { return sqlBeginner(accedepgx.OpenDB(openPool(t, poolConfig(4)))) },
		"pgx driver": func(t *testing.T) beginner { return sqlBeginner(openWrapped(t, "pgx")) },
		"pq":         func(t *testing.T) beginner { return sqlBeginner(openWrapped(t, "postgres")) },
		"old driver": func(t *testing.T) beginner { return sqlBeginner(openWrapped(t, "old")) },
	} {
		t.Run(name, func(t *testing.T) { test(t, open(t), newCustomers(t)) })
	}
}

func TestEnclosingTransactionMayReadButNotWrite(t *testing.T) {
	eachDriver(t, func(t *testing.T, begin beginner, rows customers) {
		enclose := func(query string, args ...any) (openTx, error) {
			tx := begin(accede.Local(t.Context()))
			t.Cleanup(func() { tx.rollBack() })
			return tx, accede.Transaction(t.Context(), "enclosed", func(ctx context.Context) error {
				tx.exec(ctx, query, args...)
				return nil
			})
		}
		reader, err := enclose("SELECT id FROM orders WHERE id = 1 FOR UPDATE")
		check(t, cmp.Or(err, reader.exec(t.Context(), insert, rows.email("afterwards")), reader.commit()))

		writer, err := enclose(insertInSelect, rows.email("hidden"))
		stillOpen(t, err)
		equal(t, sqlState(t, writer.commit()), "40000")

		_, err = enclose("SELECT 1 / 0")
		rolledBack(t, err, "had failed")
		rows.expect("afterwards")
	})
}

func TestTransactionThatHasWrittenBeforeCanOnlyRead(t *testing.T) {
	eachDriver(t, func(t *testing.T, begin beginner, rows customers) {
		local := accede.Local(t.Context())
		enclose := func(name, query string, args ...any) error {
			tx := begin(local)
			defer tx.rollBack()
			check(t, tx.exec(local, insert, rows.email(name+"-before")))
			err := accede.Transaction(local, "enclosed", func(ctx context.Context) error { return tx.exec(ctx, query, args...) })
			return cmp.Or(err, tx.exec(local, insert, rows.email(name+"-after")), tx.commit())
		}
		check(t, enclose("reads", "SELECT 1"))
		equal(t, sqlState(t, enclose("writes", insertInSelect, rows.email("inside"))), "25006")
		rows.expect("reads-before", "reads-after")
	})
}

func TestRequestContextCannotWriteWhileItRunsATransaction(t *testing.T) {
	eachDriver(t, func(t *testing.T, begin beginner, rows customers) {
		write := func(ctx context.Context, name string) error {
			tx := begin(ctx)
			defer tx.rollBack()
			return cmp.Or(tx.exec(ctx, insert, rows.email(name)), tx.commit())
		}
		check(t, accede.Middleware{}.Serve(t.Context(), nil, func(request context.Context) error {
			refused(t, accede.Transaction(request, "mistaken", func(context.Context) error {
				return cmp.Or(write(accede.Local(request), "deliberate"), write(request, "lost"))
			}))
			return write(request, "afterwards")
		}))
		rows.expect("deliberate", "afterwards")
	})
}

func TestStatementInFlightIsPending(t *testing.T) {
	eachDriver(t, func(t *testing.T, begin beginner, rows customers) {
		must(rows.direct.Exec(t.Context(), "SELECT pg_advisory_lock(55)"))
		var running sync.WaitGroup
		err := accede.Transaction(t.Context(), "hurries", func(ctx context.Context) error {
			running.Go(func() {
				tx := begin(ctx)
				defer tx.rollBack()
				tx.exec(ctx, "SELECT pg_advisory_xact_lock(55)")
			})
			await(t, "the statement waits", func() bool {
				return must(rows.direct.Exec(ctx, "SELECT FROM pg_locks WHERE objid = 55 AND NOT granted")).RowsAffected() > 0
			})
			return nil
		})
		must(rows.direct.Exec(t.Context(), "SELECT pg_advisory_unlock(55)"))
		running.Wait()
		rolledBack(t, err, "still running")
	})
}

func TestEndOfTheTransactionDoesNotDisturbABusyConnection(t *testing.T) {
	eachDriver(t, func(t *testing.T, begin beginner, _ customers) {
		for range 10 {
			var reader sync.WaitGroup
			err := accede.Transaction(t.Context(), "races", func(ctx context.Context) error {
				tx := begin(ctx)
				reader.Go(func() {
					defer tx.rollBack()
					for range 5 {
						if err := tx.exec(ctx, "SELECT 1"); err != nil {
							t.Error(err)
						}
					}
				})
				return nil
			})
			reader.Wait()
			if err != nil {
				rolledBack(t, err, "still running")
			}
		}
	})
}

func TestTransactionBegunWithAStatementIsPending(t *testing.T) {
	conn, rows := must(openWrapped(t, "postgres").Conn(t.Context())), newCustomers(t)
	defer conn.Close()
	stillOpen(t, accede.Transaction(t.Context(), "by hand", func(ctx context.Context) error {
		return cmp.Or(errorOf(conn.ExecContext(ctx, "BEGIN")), errorOf(conn.ExecContext(ctx, insert, rows.email("open"))))
	}))
}

func TestSqlxAndTheFeaturesOfTheDriverWork(t *testing.T) {
	db, rows := sqlx.NewDb(openSQL(t, "accede-postgres", requiredURL()), "postgres"), newCustomers(t)
	write := func(name string) func(context.Context) error {
		return func(ctx context.Context) error {
			must(db.NamedExecContext(ctx, "INSERT INTO customer (email) VALUES (:email)", customer{Email: rows.email(name)}))
			tx := db.MustBeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelSerializable})
			defer tx.Rollback()
			copying := must(tx.Prepare("COPY customer (email) FROM STDIN"))
			return cmp.Or(errorOf(copying.Exec(rows.email(name+"-copy"))), errorOf(copying.Exec()), copying.Close(), tx.Commit())
		}
	}
	rollBack(t, write("undone"))
	check(t, accede.Transaction(t.Context(), "sqlx", write("kept")))
	rows.expect("kept", "kept-copy")

	var sum int
	check(t, db.Get(&sum, "SELECT sum(n) FROM unnest($1::int[]) n", []int{1, 2}))
	equal(t, sum, 3)
	results := must(db.Query("SELECT 1::int8; SELECT 2"))
	defer results.Close()
	equal(t, must(results.ColumnTypes())[0].DatabaseTypeName(), "INT8")
	equal(t, results.Next() && !results.Next() && results.NextResultSet(), true)
}

func TestPgxScansIntoASliceThroughDatabaseSQL(t *testing.T) {
	for _, db := range []*sql.DB{openWrapped(t, "pgx"), accedepgx.OpenDB(openPool(t, poolConfig(1)))} {
		var names []string
		check(t, db.QueryRow("SELECT ARRAY['a', 'b']").Scan(&names))
		equal(t, strings.Join(names, " "), "a b")
	}
}

// strangeDriver answers like a database that is neither PostgreSQL nor MySQL.
type strangeDriver struct{ pq.Driver }

type strangeConn struct{ driver.Conn }

func (d strangeDriver) Open(name string) (driver.Conn, error) {
	conn, err := d.Driver.Open(name)
	return strangeConn{conn}, err
}

func (c strangeConn) Prepare(query string) (driver.Stmt, error) {
	return c.Conn.Prepare(strings.Replace(query, "version()", "'24.8'", 1))
}

func TestAnotherDatabaseIsRefused(t *testing.T) {
	contains(t, as[error](t, openWrapped(t, "strange").Ping()).Error(), "only PostgreSQL, MySQL and MariaDB")
}

func TestRequestContextCannotWriteInAnEnclosingTransaction(t *testing.T) {
	eachDriver(t, func(t *testing.T, begin beginner, rows customers) {
		check(t, accede.Middleware{}.Serve(t.Context(), nil, func(request context.Context) error {
			enclose := func(before, query string, args ...any) error {
				tx := begin(request)
				defer tx.rollBack()
				check(t, tx.exec(request, before))
				err := accede.Transaction(request, "mistaken", func(context.Context) error { return tx.exec(request, query, args...) })
				return cmp.Or(err, tx.exec(t.Context(), insert, rows.email(before[:6])), tx.commit())
			}
			const read, write = "SELECT 1", "INSERT INTO note DEFAULT VALUES"
			refused(t, enclose(read, insert, rows.email("lost")))
			equal(t, sqlState(t, enclose(write, insert, rows.email("lost"))), "25006")
			return cmp.Or(enclose(read, read), enclose(write, read))
		}))
		rows.expect("SELECT", "INSERT")
	})
}

func TestTransactionThatHasWrittenBeforeKeepsItsSavepoints(t *testing.T) {
	eachDriver(t, func(t *testing.T, begin beginner, rows customers) {
		local := accede.Local(t.Context())
		tx := begin(local)
		defer tx.rollBack()
		check(t, cmp.Or(tx.exec(local, insert, rows.email("before")), tx.exec(local, `SAVEPOINT "older"`)))
		check(t, accede.Transaction(local, "nests", func(ctx context.Context) error {
			check(t, cmp.Or(tx.exec(ctx, "savepoint sp_1"), tx.exec(ctx, "SELECT 1"), tx.exec(ctx, "release savepoint sp_1")))
			for _, write := range []string{"INSERT INTO note DEFAULT VALUES", "SAVEPOINT a;INSERT INTO note DEFAULT VALUES"} {
				check(t, tx.exec(ctx, "SAVEPOINT sp2"))
				equal(t, tx.exec(ctx, write) != nil, true)
				check(t, tx.exec(ctx, "ROLLBACK TO SAVEPOINT sp2"))
			}
			return tx.exec(ctx, `RELEASE "older";`)
		}))
		check(t, cmp.Or(tx.exec(local, insert, rows.email("after")), tx.commit()))
		rows.expect("before", "after")
	})
}

func TestLocalByDefaultOutlivesItsRequest(t *testing.T) {
	pool, rows := openPool(t, poolConfig(1)), newCustomers(t)
	var leaked []context.Context
	service := accede.Middleware{}
	check(t, service.Serve(t.Context(), nil, func(ctx context.Context) error {
		leaked = append(leaked, ctx)
		return nil
	}))
	serve(service.Handler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { leaked = append(leaked, r.Context()) })), "POST")
	must(pool.Exec(leaked[0], insert, rows.email("Serve")))
	must(pool.Exec(leaked[1], insert, rows.email("Handler")))
	rows.expect("Serve", "Handler")
}

func TestOpenWriteStaysPendingAfterAStatementInAnotherScope(t *testing.T) {
	eachDriver(t, func(t *testing.T, begin beginner, rows customers) {
		run := func(inside, outside string) error {
			tx := begin(t.Context())
			defer tx.rollBack()
			return accede.Transaction(t.Context(), "switches", func(ctx context.Context) error {
				return cmp.Or(tx.exec(ctx, inside), tx.exec(accede.Local(ctx), outside))
			})
		}
		const write = "INSERT INTO note DEFAULT VALUES"
		rolledBack(t, run(write, "SAVEPOINT a"), "still open")
		check(t, run("SELECT 1", write))
	})
}
