package tests

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"net/http"
	"path"
	"sync/atomic"
	"testing"

	"accede"
	"accede/accedegrpc"
	"accede/accedepgx"

	"github.com/labstack/echo/v5"
	pb "google.golang.org/grpc/interop/grpc_testing"
	"gorm.io/gorm"
)

// listener is the work that a request leaves behind.
type listener struct {
	t         *testing.T
	client    *accede.Client // of the called service
	questions atomic.Int32
	results   chan error
}

func newListener(t *testing.T) *listener {
	l := &listener{t: t, results: make(chan error, 100)}
	l.client = newClient(t, accede.Config{Coordinator: relay(t, func(_ http.ResponseWriter, r *http.Request, _ http.Handler) bool {
		if path.Base(r.URL.Path) == "GetOutcome" {
			l.questions.Add(1)
		}
		return false
	})})
	return l
}

// request serves one in the transaction of ctx, and returns the context that outlives it.
func (l *listener) request(ctx context.Context, handle func(context.Context) error) (leaked context.Context) {
	check(l.t, asCalledService(ctx, l.client, func(ctx context.Context) error {
		leaked = ctx
		return handle(ctx)
	}))
	return leaked
}

// start returns once its goroutines have been waiting for a while.
func (l *listener) start(leaked context.Context, count int, work func(context.Context) error) {
	for range count {
		go func() { l.results <- work(context.WithoutCancel(leaked)) }()
	}
	await(l.t, "the goroutines keep asking", func() bool { return l.questions.Load() >= 5 || len(l.results) > 0 })
	equal(l.t, len(l.results), 0)
}

func TestLateWorkFollowsTheOutcome(t *testing.T) {
	for name, open := range map[string]func(*testing.T) stack{
		"pgx":        func(t *testing.T) stack { return pgxStack(openPool(t, poolConfig(1))) },
		"OpenDB":     func(t *testing.T) stack { return sqlStack(accedepgx.OpenDB(openPool(t, poolConfig(1)))) },
		"pgx driver": func(t *testing.T) stack { return sqlStack(openWrapped(t, "pgx")) },
		"GORM":       func(t *testing.T) stack { return gormStack(tuned(openWrapped(t, "postgres")), gorm.Config{}) },
	} {
		t.Run(name, func(t *testing.T) {
			writes, rows := open(t).writes, newCustomers(t)
			service := startServer(t, accede.Handler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				writes[0](r.Context(), rows.email("second call"))
			})))
			run := func(name string, outcome error) error {
				late := newListener(t)
				equal(t, accede.Transaction(t.Context(), "order", func(ctx context.Context) error {
					late.start(late.request(ctx, nothing), 1, func(ctx context.Context) (err error) {
						for _, write := range writes[:2] {
							name += "+"
							err = errors.Join(err, write(ctx, rows.email(name)))
						}
						return err
					})
					return cmp.Or(errorOf(post(ctx, strictClient, service)), outcome)
				}), outcome)
				return <-late.results
			}
			refused(t, run("undone", errSoldOut))
			check(t, run("kept", nil))
			rows.expect("second call", "kept+", "kept++")
		})
	}
}

func TestLateWorkUpdatesTheRowOfItsRequest(t *testing.T) {
	useHeldMode(t)
	for name, db := range map[string]*sql.DB{"held": openWrapped(t, "postgres"), "MySQL": openMySQL(t, 1)} {
		t.Run(name, func(t *testing.T) {
			late, version := newListener(t), 0
			var leaked context.Context
			check(t, accede.Transaction(t.Context(), "order", func(ctx context.Context) error {
				id := accede.CurrentXID(ctx).String()
				leaked = late.request(ctx, func(ctx context.Context) error {
					return errorOf(db.ExecContext(ctx, "INSERT INTO balance VALUES ('"+id+"', 1)"))
				})
				late.start(leaked, 1, func(ctx context.Context) error {
					return cmp.Or(errorOf(db.ExecContext(ctx, "UPDATE balance SET version = 2 WHERE id = '"+id+"'")),
						db.QueryRowContext(ctx, "SELECT version FROM balance WHERE id = '"+id+"'").Scan(&version))
				})
				return nil
			}))
			check(t, <-late.results)
			equal(t, version, 2)
			equal(t, accede.CurrentXID(leaked), 0)
		})
	}
}

func TestLateWorkLeavesALimitedDatabaseToItsTransaction(t *testing.T) {
	const crowd = 20
	for name, db := range map[string]*sql.DB{"pq": openWrapped(t, "postgres"), "OpenDB": accedepgx.OpenDB(openPool(t, poolConfig(4)))} {
		t.Run(name, func(t *testing.T) {
			defer db.Close()
			db.SetMaxOpenConns(2)
			late := newListener(t)
			var inside atomic.Int32
			check(t, accede.Transaction(t.Context(), "order", func(ctx context.Context) error {
				late.start(late.request(ctx, db.PingContext), crowd, func(ctx context.Context) error {
					tx, err := db.BeginTx(ctx, nil)
					if err != nil {
						return err
					}
					defer tx.Rollback()
					defer inside.Add(-1)
					if inside.Add(1) > 3 {
						return errors.New("the limit was exceeded")
					}
					return errorOf(tx.Exec("SELECT pg_sleep(0.01)"))
				})
				await(t, "each has lent its slot", func() bool { return db.Stats().MaxOpenConnections == 2+crowd })
				err := errorOf(db.ExecContext(ctx, "SELECT 1"))
				db.SetMaxOpenConns(3)
				return err
			}))
			for range crowd {
				check(t, <-late.results)
			}
			equal(t, db.Stats().MaxOpenConnections, 3)
		})
	}
}

func TestLateWorkKeepsNoConnectionWithPreparedStatements(t *testing.T) {
	db, late := openWrapped(t, "postgres"), newListener(t)
	defer db.Close()
	db.SetMaxOpenConns(3)
	var backend int
	statement, err := db.Prepare("SELECT pg_backend_pid()")
	check(t, err)
	check(t, statement.QueryRow().Scan(&backend))
	check(t, accede.Transaction(t.Context(), "order", func(ctx context.Context) error {
		late.start(late.request(ctx, db.PingContext), 1, func(ctx context.Context) error { return errorOf(statement.ExecContext(ctx)) })
		await(t, "it has lent its slot", func() bool { return db.Stats().MaxOpenConnections == 4 })
		await(t, "its connection is closed", func() bool {
			var isOpen bool
			check(t, db.QueryRow("SELECT count(*) > 0 FROM pg_stat_activity WHERE pid = $1", backend).Scan(&isOpen))
			return !isOpen
		})
		return nil
	}))
	check(t, <-late.results)
}

func TestLateWorkWaitsOnItsConnectionUnlessALocalTransactionIsOpen(t *testing.T) {
	eachDriver(t, func(t *testing.T, begin beginner, rows customers) {
		late, conn := newListener(t), acquire(t, requiredURL())
		var leaked context.Context
		var tx openTx
		check(t, accede.Transaction(t.Context(), "order", func(ctx context.Context) error {
			leaked = late.request(ctx, func(ctx context.Context) error { tx = begin(ctx); return nil })
			late.start(leaked, 1, func(ctx context.Context) error { return errorOf(conn.Exec(ctx, insert, rows.email("kept"))) })
			return tx.exec(leaked, "SELECT 1")
		}))
		defer tx.rollBack()
		check(t, <-late.results)
		refused(t, tx.exec(leaked, insert, rows.email("closed")))
		rows.expect("kept")
	})
}

func TestLateWorkStopsWaitingWithItsContext(t *testing.T) {
	db := tuned(openWrapped(t, "postgres"))
	rollBack(t, func(ctx context.Context) error {
		late := newListener(t)
		leaked, cancel := context.WithCancel(late.request(ctx, db.PingContext))
		late.start(leaked, 1, func(context.Context) error { return errorOf(db.ExecContext(leaked, "SELECT 1")) })
		cancel()
		equal(t, errors.Is(<-late.results, context.Canceled), true)
		equal(t, db.Stats().MaxOpenConnections, 2)
		return db.PingContext(ctx)
	})
}

func TestLateWorkOfAGRPCCallMakesOrdinaryCalls(t *testing.T) {
	for _, call := range grpcCalls {
		late, served := newListener(t), make(chan context.Context, 2)
		inbound := accedegrpc.Server{Client: late.client}
		client := pb.NewTestServiceClient(dial(t, inbound, accedegrpc.Client{}, func(ctx context.Context, respond func()) error {
			served <- ctx
			respond()
			return nil
		}))
		check(t, accede.Transaction(t.Context(), "order", func(ctx context.Context) error {
			check(t, call(ctx, client))
			late.start(<-served, 1, func(ctx context.Context) error { return call(ctx, client) })
			return nil
		}))
		check(t, <-late.results)
		equal(t, accede.CurrentXID(<-served), 0)
	}
}

func TestOuterMiddlewareOfEchoDoesNotWaitForItsOwnCaller(t *testing.T) {
	pool, routes, reads := openPool(t, poolConfig(1)), echo.New(), make(chan error, 1)
	routes.Use(func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c *echo.Context) error {
			err := next(c)
			derived, cancel := context.WithCancel(c.Request().Context())
			defer cancel()
			reads <- cmp.Or(pool.Ping(c.Request().Context()), pool.Ping(derived))
			return err
		}
	}, echo.WrapMiddleware(accede.Handler))
	routes.POST("/", func(c *echo.Context) error { return c.NoContent(http.StatusOK) })
	check(t, cmp.Or(errorOf(call(t, routes)), <-reads))
}

func TestTransactionInAGoroutineJoinsTheXIDThatWasNamed(t *testing.T) {
	write, rows := pgxStack(openPool(t, poolConfig(1))).writes[0], newCustomers(t)
	rollBack(t, func(ctx context.Context) error {
		named, result := accede.WithXID(t.Context(), accede.CurrentXID(ctx)), make(chan error)
		save := func(ctx context.Context) error { return write(ctx, rows.email("undone")) }
		go func() { result <- accede.Transaction(named, "save", save) }()
		return <-result
	})
	rows.expect()
}
