package tests

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"database/sql/driver"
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
	"time"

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
				pool, xid := gatedPools[name](t), accede.CurrentXID(ctx)
				read := func(ctx context.Context) error { return pool.exec(ctx, "SELECT 1") }
				request := func(ctx context.Context, milliseconds string) error {
					headers := headersOf(joining(xid.String(), accede.DeadlineHeader, milliseconds))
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
				go accede.Middleware{Client: client}.Serve(t.Context(), headersOf(joining(accede.XID(1).String())), occupy)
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

// meeting returns a function that blocks until so many have called it.
func meeting(count int32) func(context.Context) error {
	var arrived atomic.Int32
	together := make(chan struct{})
	return func(ctx context.Context) error {
		if arrived.Add(1) == count {
			close(together)
		}
		select {
		case <-together:
			return nil
		case <-time.After(time.Minute):
			return fmt.Errorf("only %d of %d were inside together", arrived.Load(), count)
		}
	}
}

// countingReports returns a client, and how many answers on pools it has had. There are at most 40 a second.
func countingReports(t *testing.T) (*accede.Client, *atomic.Int32) {
	reports := new(atomic.Int32)
	return advisedClient(t, func(advice string) string { reports.Add(1); return advice }), reports
}

func TestGateIgnoresOrdersThatHaveNoConnection(t *testing.T) {
	gatedSQL(openWrapped(t, "postgres"), 5, 3)
	client, reports := countingReports(t)
	startOrders(t, client, 30, meeting(30))()
	equal(t, reports.Load(), 0)
}

func TestGateAdmitsMoreWhileNobodyWaitsForALock(t *testing.T) {
	for _, name := range []string{"pgxpool", "limited", "unlimited"} {
		t.Run(name, func(t *testing.T) {
			pool, meet := gatedPools[name](t), meeting(30)
			startOrders(t, newClient(t, accede.Config{}), 30, func(ctx context.Context) error {
				return cmp.Or(pool.exec(ctx, "SELECT 1"), meet(ctx), pool.exec(ctx, "SELECT 1"))
			})()
		})
	}
}

// keepTogether runs orders that each keep a connection until all have one.
func keepTogether(t *testing.T, client *accede.Client, db *sql.DB, count int) {
	meet := meeting(int32(count))
	startOrders(t, client, count, func(ctx context.Context) error {
		conn, err := db.Conn(ctx)
		if err != nil {
			return err
		}
		defer conn.Close()
		return meet(ctx)
	})()
}

func TestGateStretchesABusyUnlimitedPool(t *testing.T) {
	// The rule for a stall would need longer than the meeting lasts.
	keepTogether(t, newClient(t, accede.Config{}), openWrapped(t, "postgres"), 45)
}

func TestGateCanBeTurnedOff(t *testing.T) {
	t.Setenv("ACCEDE_POOL_GATE", "off")
	db := openWrapped(t, "postgres")
	db.SetMaxOpenConns(5)
	client, reports := countingReports(t)
	keepTogether(t, client, db, 5)
	equal(t, reports.Load(), 0)
}

func TestGateProtectsAHolderAmongOrdersThatBeganLongBefore(t *testing.T) {
	pool, id, meet := gatedPools["limited"](t), rand.Text(), meeting(12)
	check(t, pool.exec(accede.Local(t.Context()), "INSERT INTO balance VALUES ('"+id+"', 0)"))
	take := func(ctx context.Context) error {
		return pool.exec(ctx, "UPDATE balance SET version = version + 1 WHERE id = '"+id+"'")
	}
	startOrders(t, newClient(t, accede.Config{}), 12, func(ctx context.Context) error {
		return cmp.Or(pool.exec(ctx, "SELECT 1"), meet(ctx), accede.Retry(ctx, take), pool.exec(ctx, "SELECT 1"))
	})()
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
	await(t, "the stalled gate lets a waiter in", func() bool { return slow.attempts.Load() > 9 })
	equal(t, slow.attempts.Load() < 16, true)
}
