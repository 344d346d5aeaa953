package tests

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"accede"
	"accede/accedesql"
)

// gatedPool runs statements on a pool whose gate admits base transactions.
type gatedPool struct {
	base int
	exec func(ctx context.Context, query string) error
}

func gatedSQL(db *sql.DB, size, base int) gatedPool {
	db.SetMaxOpenConns(size)
	return gatedPool{base, func(ctx context.Context, query string) error { return errorOf(db.ExecContext(ctx, query)) }}
}

var gatedPools = map[string]func(*testing.T) gatedPool{
	"pgxpool": func(t *testing.T) gatedPool {
		pool := openPool(t, poolConfig(4))
		return gatedPool{2, func(ctx context.Context, query string) error { return errorOf(pool.Exec(ctx, query)) }}
	},
	"limited":       func(t *testing.T) gatedPool { return gatedSQL(openWrapped(t, "postgres"), 4, 2) },
	"unlimited":     func(t *testing.T) gatedPool { return gatedSQL(openWrapped(t, "postgres"), 0, 8) },
	"limited MySQL": func(t *testing.T) gatedPool { return gatedSQL(openMySQL(t, 0), 4, 2) },
}

// advisedClient passes the coordinator's advice on pools through a function.
func advisedClient(t *testing.T, advise func(string) string) *accede.Client {
	relay := httputil.NewSingleHostReverseProxy(must(url.Parse(os.Getenv("ACCEDE_COORDINATOR"))))
	relay.ModifyResponse = func(response *http.Response) error {
		if !strings.HasSuffix(response.Request.URL.Path, "Pools/Report") {
			return nil
		}
		defer response.Body.Close()
		advice, err := io.ReadAll(response.Body)
		response.Header.Del("Content-Length")
		response.Body = io.NopCloser(strings.NewReader(advise(string(advice))))
		return err
	}
	return must(accede.NewClient(accede.Config{Coordinator: startServer(t, relay)}))
}

// startOrders begins transactions at once. The result waits for them.
func startOrders(t *testing.T, client *accede.Client, count int, order func(context.Context) error) (wait func()) {
	var all sync.WaitGroup
	for range count {
		all.Go(func() {
			if err := client.Transaction(t.Context(), "order", order); err != nil {
				t.Error(err)
			}
		})
	}
	t.Cleanup(all.Wait)
	return all.Wait
}

func TestGateLetsARushForOneRowThrough(t *testing.T) {
	// The shared scenarios have the rush on an unlimited pool.
	for _, name := range []string{"pgxpool", "limited", "limited MySQL"} {
		t.Run(name, func(t *testing.T) {
			pool, id := gatedPools[name](t), rand.Text()
			check(t, pool.exec(accede.Local(t.Context()), "INSERT INTO balance VALUES ('"+id+"', 0)"))
			take := func(ctx context.Context) error {
				return pool.exec(ctx, "UPDATE balance SET version = version + 1 WHERE id = '"+id+"'")
			}
			var isContended atomic.Bool
			client := advisedClient(t, func(advice string) string {
				isContended.CompareAndSwap(false, strings.Contains(advice, "true"))
				return advice
			})
			var wait func()
			check(t, client.Transaction(t.Context(), "first", func(ctx context.Context) error {
				check(t, take(ctx))
				wait = startOrders(t, client, pool.base+4, func(ctx context.Context) error {
					return cmp.Or(accede.Retry(ctx, take), pool.exec(ctx, "SELECT 1"))
				})
				await(t, "orders wait for the row and at the gate", isContended.Load)
				return cmp.Or(pool.exec(t.Context(), "SELECT 1"), pool.exec(ctx, "SELECT 1"))
			}))
			wait()
		})
	}
}

func TestGateExplainsAWaitAndEndsItAtTheDeadline(t *testing.T) {
	for _, name := range []string{"pgxpool", "limited", "unlimited"} {
		t.Run(name, func(t *testing.T) {
			client := advisedClient(t, func(string) string { return `{"contended": true}` })
			check(t, client.Transaction(t.Context(), "waits", func(ctx context.Context) error {
				// Opened only now, so that this transaction has no reservation.
				pool, xid := gatedPools[name](t), accede.CurrentXID(ctx)
				read := func(ctx context.Context) error { return pool.exec(ctx, "SELECT 1") }
				request := func(ctx context.Context, milliseconds string) error {
					headers := http.Header{accede.Header: {xid.String()}, accede.DeadlineHeader: {milliseconds}}
					return accede.Middleware{Client: client}.Serve(ctx, headers, read)
				}
				full, free := context.WithCancel(t.Context())
				defer free()
				var admitted atomic.Int32
				occupy := func(ctx context.Context) error {
					err := read(ctx)
					admitted.Add(1)
					<-full.Done()
					return err
				}
				wait := startOrders(t, client, pool.base, occupy)
				await(t, "the gate is full", func() bool { return int(admitted.Load()) == pool.base })
				go accede.Middleware{Client: client}.Serve(t.Context(), http.Header{accede.Header: {accede.XID(1).String()}}, occupy)
				await(t, "one call gets into the reserve", func() bool { return int(admitted.Load()) > pool.base })

				failure := fmt.Sprint(request(t.Context(), "1"))
				contains(t, failure, "connections of the pool")
				contains(t, failure, "`accede tx why "+xid.String()+"`")
				contains(t, fmt.Sprint(request(canceled(t.Context()), "60000")), "canceled")

				served := make(chan error, 1)
				go func() { served <- request(t.Context(), "60000") }()
				await(t, "tx why names the pool", func() bool { return strings.Contains(why(xid), fmt.Sprint("of process ", os.Getpid())) })
				free()
				wait()
				return <-served
			}))
		})
	}
}

func TestGateHoldsNobodyUpForARarelyUsedPool(t *testing.T) {
	pool := gatedSQL(openWrapped(t, "postgres"), 3, 1)
	read := func(ctx context.Context) error { return pool.exec(ctx, "SELECT 1") }
	var last accede.XID
	serve := func(ctx context.Context, handle func(context.Context) error) error {
		last++
		return accede.Middleware{}.Serve(ctx, http.Header{accede.Header: {last.String()}}, handle)
	}
	// A canceled request fails only if it has to wait.
	admitsTwo := func() bool {
		return serve(t.Context(), func(context.Context) error { return serve(canceled(t.Context()), nothing) }) == nil
	}
	equal(t, admitsTwo(), false)
	for range 8 {
		check(t, serve(t.Context(), nothing))
	}
	check(t, serve(t.Context(), read))
	equal(t, admitsTwo(), true)
	check(t, serve(t.Context(), read))
	equal(t, admitsTwo(), false)
}

func TestGateStretchesABusyUnlimitedPool(t *testing.T) {
	const base, count = 8, 12
	db := openWrapped(t, "postgres")
	var connected, reports atomic.Int32
	client := advisedClient(t, func(advice string) string {
		if connected.Load() >= base {
			reports.Add(1)
		}
		return advice
	})
	startOrders(t, client, count, func(ctx context.Context) error {
		conn, err := db.Conn(ctx)
		if err != nil {
			return err
		}
		defer conn.Close()
		connected.Add(1)
		for err == nil && connected.Load() < count {
			_, err = conn.ExecContext(ctx, "SELECT pg_sleep(0.2)")
		}
		return err
	})()
	// There are at most 40 a second. The rule for a stall would need 8 seconds.
	equal(t, reports.Load() < 60, true)
}

// hangingConnector counts the attempts to connect, which end only with their contexts.
type hangingConnector struct {
	driver.Connector
	attempts atomic.Int32
}

func (c *hangingConnector) Connect(ctx context.Context) (driver.Conn, error) {
	c.attempts.Add(1)
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestGateSendsNoBurstToASlowDatabase(t *testing.T) {
	t.Parallel()
	slow := new(hangingConnector)
	db := accedesql.OpenDB(slow)
	defer db.Close()
	for xid := range accede.XID(40) {
		go db.PingContext(accede.WithXID(t.Context(), xid+1))
	}
	await(t, "the stalled gate lets a waiter in", func() bool { return slow.attempts.Load() > 8 })
	equal(t, slow.attempts.Load() < 16, true)
}

func TestGateAdmitsMoreWhileNobodyWaitsForALock(t *testing.T) {
	for _, test := range []struct {
		pool     string
		isHooked bool
		count    int32
	}{{"pgxpool", false, 8}, {"limited", true, 8}, {"limited", false, 6}} {
		t.Run(fmt.Sprint(test), func(t *testing.T) {
			pool, together := gatedPools[test.pool](t), make(chan struct{})
			var arrived, reports atomic.Int32
			service := startServer(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				if arrived.Add(1) == test.count {
					close(together)
				}
				select {
				case <-together:
				case <-r.Context().Done():
				}
			}))
			caller, maxReports := http.DefaultClient, int32(120)
			if test.isHooked {
				caller, maxReports = strictClient, 60
			}
			client := advisedClient(t, func(advice string) string { reports.Add(1); return advice })
			startOrders(t, client, int(test.count), func(ctx context.Context) error {
				return errors.Join(pool.exec(ctx, "SELECT 1"), errorOf(post(ctx, caller, service)))
			})()
			// There are at most 40 a second, and fewer on a slow machine. The rule for a stall would need more.
			equal(t, reports.Load() < maxReports, true)
		})
	}
}
