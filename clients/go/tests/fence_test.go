package tests

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"accede"
	"accede/accedepgx"

	"github.com/jackc/pgx/v5"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
)

// fencer fences a call in a local transaction, which commits unless then fails.
type fencer func(ctx context.Context, call *accede.Call, then func(isDue bool) error) error

func sqlFencer(db *sql.DB, dialect accede.Dialect) fencer {
	return func(ctx context.Context, call *accede.Call, then func(bool) error) error {
		tx := must(db.BeginTx(ctx, nil))
		defer tx.Rollback()
		isDue, err := call.Fence(ctx, tx, dialect)
		if err == nil {
			err = then(isDue)
		}
		if err != nil {
			return err
		}
		return tx.Commit()
	}
}

func pgxFencer(t *testing.T) fencer {
	pool := openPool(t, poolConfig(4))
	return func(ctx context.Context, call *accede.Call, then func(bool) error) error {
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			isDue, err := accedepgx.Fence(ctx, tx, call)
			if err != nil {
				return err
			}
			return then(isDue)
		})
	}
}

func eachFencer(t *testing.T, test func(*testing.T, fencer)) {
	for name, open := range map[string]func(*testing.T) fencer{
		"pgx":         pgxFencer,
		"held":        func(t *testing.T) fencer { useHeldMode(t); return pgxFencer(t) },
		"pq":          func(t *testing.T) fencer { return sqlFencer(openWrapped(t, "postgres"), accede.PostgreSQL) },
		"MariaDB":     func(t *testing.T) fencer { return sqlFencer(openMariaDB(t), accede.MySQL) },
		"MySQL proxy": func(t *testing.T) fencer { return sqlFencer(openMySQL(t, 4), accede.MySQL) },
		"direct": func(t *testing.T) fencer {
			return sqlFencer(openSQL(t, "pgx", os.Getenv("ACCEDE_TEST_DIRECT_URL")), accede.PostgreSQL)
		},
		"GORM": func(t *testing.T) fencer {
			orm := must(gorm.Open(postgres.New(postgres.Config{Conn: openWrapped(t, "pgx")}), &gorm.Config{PrepareStmt: true}))
			return func(ctx context.Context, call *accede.Call, then func(bool) error) error {
				return orm.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
					isDue, err := call.Fence(ctx, tx.Statement.ConnPool, accede.PostgreSQL)
					if err != nil {
						return err
					}
					return then(isDue)
				})
			}
		},
	} {
		t.Run(name, func(t *testing.T) { test(t, open(t)) })
	}
}

// defineFenced gives all handlers of an action the same function.
func defineFenced(actions *accede.Actions, name string, confirms bool, handle func(context.Context, *accede.Call) error) *accede.Defined[int, int] {
	action := accede.Action[int, int]{
		Run:    func(ctx context.Context, call *accede.Call, _ int) (int, error) { return 0, handle(ctx, call) },
		Cancel: func(ctx context.Context, call *accede.Call, _ int, _ *int) error { return handle(ctx, call) },
	}
	if confirms {
		action.Confirm = func(ctx context.Context, call *accede.Call, _, _ int) error { return handle(ctx, call) }
	}
	return accede.Define(actions, name, action)
}

// callsOf returns the Call that each handler gets for one branch, so that a test can fence them in any order.
func callsOf(t *testing.T, confirms bool) map[string]*accede.Call {
	actions, calls := must(accede.NewActions(newReceiverURL(), secrets...)), map[string]*accede.Call{}
	direction := "run"
	action := defineFenced(actions, "seat", confirms, func(_ context.Context, call *accede.Call) error {
		calls[direction] = call
		return nil
	})
	listenAsReceiver()
	check(t, accede.Transaction(t.Context(), "seat", func(ctx context.Context) error {
		// The callbacks that the tests make up are for the third branch.
		return cmp.Or(errorOf(action.Call(ctx, 0)), errorOf(action.Call(ctx, 0)), errorOf(action.Call(ctx, 0)))
	}))
	for _, direction = range []string{"confirm", "compensate"} {
		actions.ServeHTTP(httptest.NewRecorder(), callback(calls["run"].XID.String(), "seat", direction, `"input": 0, "result": 0`))
	}
	return calls
}

func TestFenceLetsEachHandlerWorkOnce(t *testing.T) {
	eachFencer(t, func(t *testing.T, fence fencer) {
		for _, story := range []string{
			"run:true run:false confirm:true confirm:false run:false",
			"run:true compensate:true compensate:false run:refused confirm:refused",
			"confirm:refused compensate:false compensate:false run:refused confirm:refused",
			"run:fails compensate:false run:refused",
			"run:fails run:true confirm:fails confirm:true",
			"run:true run:false compensate:fails compensate:true compensate:false",
		} {
			calls := callsOf(t, strings.Contains(story, "confirm"))
			for event := range strings.FieldsSeq(story) {
				direction, want, _ := strings.Cut(event, ":")
				var got string
				err := fence(accede.Local(t.Context()), calls[direction], func(isDue bool) error {
					got = fmt.Sprint(isDue)
					return map[string]error{"fails": errSoldOut}[want]
				})
				if err == errSoldOut && got == "true" {
					got = "fails"
				} else if err != nil {
					as[*accede.RefusedError](t, err)
					got = "refused"
				}
				equal(t, story+" at "+direction+":"+got, story+" at "+event)
			}
		}
	})
}

func TestFenceAdmitsOneOfConcurrentCancels(t *testing.T) {
	eachFencer(t, func(t *testing.T, fence fencer) {
		calls, ctx := callsOf(t, true), accede.Local(t.Context())
		var due atomic.Int32
		var cancels sync.WaitGroup
		// They begin while the run has yet to commit.
		check(t, fence(ctx, calls["run"], func(bool) error {
			for range 3 {
				cancels.Go(func() {
					if err := fence(ctx, calls["compensate"], func(isDue bool) error {
						due.Add(map[bool]int32{true: 1}[isDue])
						return nil
					}); err != nil {
						t.Error(err)
					}
				})
			}
			return nil
		}))
		cancels.Wait()
		equal(t, due.Load(), 1)
	})
}

func TestFenceOutlastsTheRollbackThatItServes(t *testing.T) {
	eachFencer(t, func(t *testing.T, fence fencer) {
		actions, _ := newActions(t)
		results := make(journal, 9)
		action := defineFenced(actions, "seat", true, func(ctx context.Context, call *accede.Call) error {
			return fence(ctx, call, func(isDue bool) error { return results.note(fmt.Sprint(isDue))(ctx) })
		})
		rollBack(t, func(ctx context.Context) error { return errorOf(action.Call(ctx, 0)) })
		await(t, "it is canceled", func() bool { return len(results) == 2 })
		equal(t, results.read(), "true true")
	})
}

func TestFenceRefusesAnUnsuitableTransaction(t *testing.T) {
	db := openWrapped(t, "pgx")
	refuses := func(reason string, prepare func(outer context.Context) func(context.Context) accede.Tx) {
		t.Helper()
		actions, _ := newActions(t)
		var open func(context.Context) accede.Tx
		var hasRun atomic.Bool
		action := defineFenced(actions, "seat", false, func(ctx context.Context, call *accede.Call) error {
			if hasRun.Swap(true) {
				return nil
			}
			return errorOf(call.Fence(ctx, open(ctx), accede.PostgreSQL))
		})
		contains(t, fmt.Sprint(accede.Transaction(t.Context(), "seat", func(ctx context.Context) error {
			open = prepare(ctx)
			return errorOf(action.Call(ctx, 0))
		})), reason)
	}
	begin := func(ctx context.Context) accede.Tx {
		tx := must(db.BeginTx(ctx, nil))
		t.Cleanup(func() { tx.Rollback() })
		return tx
	}
	refuses("not a transaction", func(context.Context) func(context.Context) accede.Tx {
		return func(context.Context) accede.Tx { return db }
	})
	refuses("not the handler's own", func(outer context.Context) func(context.Context) accede.Tx {
		earlier := begin(accede.Local(outer))
		return func(context.Context) accede.Tx { return earlier }
	})
	refuses("not the handler's own", func(outer context.Context) func(context.Context) accede.Tx {
		return func(context.Context) accede.Tx { return begin(outer) }
	})
}

func TestFenceNamesTheRemedyForAMissingTable(t *testing.T) {
	mariadb := openMariaDB(t)
	mariadb.SetMaxOpenConns(1)
	must(mariadb.Exec("USE mysql"))
	direct := openSQL(t, "pgx", os.Getenv("ACCEDE_TEST_DIRECT_URL")+"?search_path=nowhere")
	for _, fence := range []fencer{sqlFencer(mariadb, accede.MySQL), sqlFencer(direct, accede.PostgreSQL)} {
		contains(t, fmt.Sprint(fence(t.Context(), callsOf(t, false)["run"], nil)), "accede schema create")
	}
}
