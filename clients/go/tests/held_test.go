package tests

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"sync/atomic"
	"testing"

	"accede"
	"accede/accedepgx"

	"gorm.io/gorm"
)

// useHeldMode points the test's connections at the proxy in held mode.
func useHeldMode(t *testing.T) {
	t.Setenv("ACCEDE_TEST_PROXY_URL", os.Getenv("ACCEDE_TEST_HELD_URL"))
	t.Setenv("ACCEDE_TEST_DIRECT_URL", os.Getenv("ACCEDE_TEST_HELD_DIRECT_URL"))
}

func writeWith(ctx context.Context, begin beginner, email string) error {
	tx := begin(ctx)
	defer tx.rollBack()
	return cmp.Or(tx.exec(ctx, insert, email), tx.commit())
}

func TestHeldModeKeepsTheRulesOfATMode(t *testing.T) {
	useHeldMode(t)
	for name, test := range map[string]func(*testing.T){
		"many transactions": TestManyTransactionsOnTwoConnections,
		"written before":    TestTransactionThatHasWrittenBeforeCanOnlyRead,
		"request context":   TestRequestContextCannotWriteWhileItRunsATransaction,
		"open write":        TestOpenWriteOfPgxRollsTheTransactionBack,
		"begun by hand":     TestTransactionBegunWithAStatementIsPending,
		"another scope":     TestOpenWriteStaysPendingAfterAStatementInAnotherScope,
	} {
		t.Run(name, test)
	}
}

func TestHeldModeCarriesPreparedStatementsBetweenPlainUseAndTransactions(t *testing.T) {
	useHeldMode(t)
	single := func(db *sql.DB) *sql.DB { db.SetMaxOpenConns(1); return db }
	for name, open := range map[string]func(*testing.T) stack{
		"pgx":    func(t *testing.T) stack { return pgxStack(openPool(t, poolConfig(1))) },
		"sql":    func(t *testing.T) stack { return sqlStack(single(openWrapped(t, "pgx"))) },
		"lib/pq": func(t *testing.T) stack { return sqlStack(single(openWrapped(t, "postgres"))) },
		"GORM": func(t *testing.T) stack {
			return gormStack(accedepgx.OpenDB(openPool(t, poolConfig(1))), gorm.Config{})
		},
		"prepared GORM": func(t *testing.T) stack {
			return gormStack(single(openWrapped(t, "postgres")), gorm.Config{PrepareStmt: true})
		},
	} {
		t.Run(name, func(t *testing.T) {
			// Each statement is first prepared without an XID on one connection, and with one on another.
			for _, beginsPlain := range []bool{true, false} {
				for _, write := range open(t).writes {
					rows, local := newCustomers(t), accede.Local(t.Context())
					if beginsPlain {
						check(t, write(local, rows.email("plain")))
					}
					rollBack(t, func(ctx context.Context) error { return write(ctx, rows.email("undone")) })
					if !beginsPlain {
						check(t, write(local, rows.email("plain")))
					}
					check(t, accede.Transaction(t.Context(), "crosses", func(ctx context.Context) error {
						defer rows.expect("plain")
						return write(ctx, rows.email("kept"))
					}))
					check(t, write(local, rows.email("later")))
					rows.expect("plain", "kept", "later")
				}
			}
		})
	}
}

func TestHeldModeAllowsAnOpenReadAfterAnEarlierWrite(t *testing.T) {
	useHeldMode(t)
	eachDriver(t, func(t *testing.T, begin beginner, rows customers) {
		local := accede.Local(t.Context())
		for name, outcome := range map[string]error{"kept": nil, "undone": errSoldOut} {
			enclosing := begin(local)
			defer enclosing.rollBack()
			equal(t, accede.Transaction(local, "reads", func(ctx context.Context) error {
				return cmp.Or(writeWith(ctx, begin, rows.email(name)), enclosing.exec(ctx, "SELECT 1"), outcome)
			}), outcome)
			check(t, cmp.Or(enclosing.exec(local, insert, rows.email("after-"+name)), enclosing.commit()))
		}
		rows.expect("kept", "after-kept", "after-undone")
	})
}

func TestHeldModeAllowsAConnectionToOutlastItsTransactions(t *testing.T) {
	useHeldMode(t)
	conn, rows := must(openWrapped(t, "postgres").Conn(t.Context())), newCustomers(t)
	defer conn.Close()
	write := func(name string) func(context.Context) error {
		return func(ctx context.Context) error { return errorOf(conn.ExecContext(ctx, insert, rows.email(name))) }
	}
	rollBack(t, write("undone"))
	check(t, accede.Transaction(t.Context(), "keeps", write("kept")))
	rows.expect("kept")
}

func TestHeldModeShowsTheRowsToCommitHooks(t *testing.T) {
	useHeldMode(t)
	pool, rows, seen := openPool(t, poolConfig(2)), newCustomers(t), make(chan int64, 2)
	write := func(name string) func(context.Context) error {
		return func(ctx context.Context) error {
			return cmp.Or(errorOf(pool.Exec(ctx, insert, rows.email(name))), accede.AfterCommit(ctx, func(ctx context.Context) error {
				seen <- must(pool.Exec(ctx, "SELECT FROM customer WHERE starts_with(email, $1)", rows.prefix)).RowsAffected()
				return nil
			}))
		}
	}
	check(t, accede.Transaction(t.Context(), "hooks", func(ctx context.Context) error {
		return cmp.Or(write("own")(ctx), asCalledService(ctx, nil, write("called")))
	}))
	awaitHooks(t)
	equal(t, [2]int64{<-seen, <-seen}, [2]int64{2, 2})
}

func asCalledService(ctx context.Context, client *accede.Client, handle func(context.Context) error) error {
	headers := http.Header{}
	accede.SetHeaders(ctx, headers)
	return accede.Middleware{Client: client}.Serve(context.Background(), headers, handle)
}

// adding returns a client to which the coordinator's responses have more fields.
func adding(t *testing.T, fields func(method string) map[string]any) *accede.Client {
	return newClient(t, accede.Config{Coordinator: relay(t, func(w http.ResponseWriter, r *http.Request, forward http.Handler) bool {
		recorder, answer := httptest.NewRecorder(), map[string]any{}
		forward.ServeHTTP(recorder, r)
		json.NewDecoder(recorder.Body).Decode(&answer)
		maps.Copy(answer, fields(path.Base(r.URL.Path)))
		json.NewEncoder(w).Encode(answer)
		return true
	})})
}

func TestCommitHooksWaitWhileTheRowsAreHidden(t *testing.T) {
	for _, isCalled := range []bool{false, true} {
		hooks := make(journal, 9)
		var polls atomic.Int32
		var isVisible atomic.Bool
		client := adding(t, func(method string) map[string]any {
			if method == "GetOutcome" {
				polls.Add(1)
			}
			return map[string]any{"hidden": !isVisible.Load()}
		})
		check(t, client.Transaction(t.Context(), "hidden", func(ctx context.Context) error {
			if isCalled {
				return asCalledService(ctx, client, hooks.register)
			}
			return hooks.register(ctx)
		}))
		atCommit := polls.Load()
		await(t, "the hooks have asked twice more", func() bool { return polls.Load() >= atCommit+2 || len(hooks) > 0 })
		equal(t, hooks.read(), "")
		isVisible.Store(true)
		awaitHooks(t)
		equal(t, hooks.read(), "first second")
	}
}

func TestHeldModeKeepsTheConflictInTheErrorOfRetry(t *testing.T) {
	useHeldMode(t)
	pool := openPool(t, poolConfig(1))
	err := accede.Transaction(t.Context(), "doomed", func(ctx context.Context) error {
		must(pool.Exec(ctx, "INSERT INTO note DEFAULT VALUES"))
		return accede.Retry(ctx, func(ctx context.Context) error {
			return errorOf(pool.Exec(ctx, "DO $$ BEGIN RAISE deadlock_detected; END $$"))
		})
	})
	equal(t, sqlState(t, err), "40000")
	contains(t, err.Error(), "40P01")
}
