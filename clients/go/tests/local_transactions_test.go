package tests

import (
	"context"
	"crypto/rand"
	"database/sql"
	"net"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"accede"
	"accede/accedepgx"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	gormmysql "gorm.io/driver/mysql"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
)

func TestOlderWriteOfAJobPreventsTheCommit(t *testing.T) {
	beside := func(begin beginner, query string, opts ...accede.Option) error {
		job := accede.Job(t.Context())
		tx := begin(job)
		defer tx.rollBack()
		check(t, tx.exec(job, query))
		return accede.Transaction(job, "younger", leaveHook, opts...)
	}
	eachDriver(t, func(t *testing.T, begin beginner, rows customers) {
		write := strings.Replace(insert, "$1", "'"+rows.email("older")+"'", 1)
		rolledBack(t, beside(begin, write), "older than the global one")
		check(t, beside(begin, write, accede.WithKey(rand.Text()), accede.WithRequest(1), accede.WithoutDatabase()))
		check(t, beside(begin, "SELECT FROM customer LIMIT 1 FOR UPDATE SKIP LOCKED"))
	})
	begin, rows := sqlBeginner(openMySQL(t, 1)), newItems(t, "ACCEDE_TEST_MYSQL_DIRECT_URL")
	rolledBack(t, beside(begin, rows.sql("INSERT INTO item (name) VALUES ('older')")), "older than the global one")
	check(t, beside(begin, rows.sql("SELECT * FROM item FOR UPDATE")))
}

// noteHook returns a hook that adds the name to the text.
func noteHook(text *string, name string) func(context.Context) error {
	return func(context.Context) error {
		*text += name
		return nil
	}
}

func TestHookFollowsOnlyItsOwnGoroutinesLocalTransaction(t *testing.T) {
	eachDriver(t, func(t *testing.T, begin beginner, rows customers) {
		ran, job := "", accede.Job(t.Context())
		tx := begin(job)
		check(t, tx.exec(job, insert, rows.email("undone")))
		check(t, accede.AfterCommit(job, noteHook(&ran, "undone ")))
		var sibling sync.WaitGroup
		sibling.Go(func() { accede.AfterCommit(job, noteHook(&ran, "sibling ")) })
		sibling.Wait()
		tx.exec(job, "SELECT 1 / 0")
		check(t, accede.AfterCommit(job, noteHook(&ran, "failed")))
		tx.commit()
		equal(t, ran, "sibling failed")
	})
}

func TestHookFollowsTheSavepointsOfGORM(t *testing.T) {
	db, rows := openMySQL(t, 1), newItems(t, "ACCEDE_TEST_MYSQL_DIRECT_URL")
	orm := must(gorm.Open(gormmysql.New(gormmysql.Config{Conn: db}), &gorm.Config{Logger: logger.Discard}))
	ran, job := "", accede.Job(t.Context())
	check(t, orm.WithContext(job).Transaction(func(tx *gorm.DB) error {
		for name, result := range map[string]error{"kept": nil, "undone": errSoldOut} {
			equal(t, tx.Transaction(func(tx *gorm.DB) error {
				check(t, rows.add(job, tx.Statement.ConnPool, name))
				check(t, accede.AfterCommit(job, noteHook(&ran, name)))
				return result
			}), result)
		}
		equal(t, ran, "")
		// This needs the pool's only connection.
		return accede.AfterCommit(job, func(ctx context.Context) error { return rows.add(ctx, db, "last") })
	}))
	equal(t, ran, "kept")
	awaitHooks(t)
	rows.expect("kept last")
}

func TestHooksOfALocalCommitRunInOrderAfterOneWait(t *testing.T) {
	db, rows := openMySQL(t, 1), newItems(t, "ACCEDE_TEST_MYSQL_DIRECT_URL")
	hooks, job := make(journal, 9), accede.Job(t.Context())
	tx := must(db.BeginTx(job, nil))
	check(t, rows.add(job, tx, "own"))
	for _, name := range []string{"1", "2", "3", "4", "5"} {
		check(t, accede.AfterCommit(job, func(ctx context.Context) error {
			defer func() { hooks <- name }()
			if name == "5" {
				return nil
			}
			return db.PingContext(ctx) // waits for the connection of the commit
		}))
	}
	began := time.Now()
	check(t, tx.Commit())
	waited := time.Since(began)
	awaitHooks(t)
	equal(t, hooks.read(), "1 2 3 4 5")
	equal(t, waited < 4*time.Second, true)
}

// cuttable returns an address that leads to the server of the variable, and a function that breaks its connections.
// While isDown is set, new connections fail.
func cuttable(t *testing.T, variable string, isDown *atomic.Bool) (target, address string, cut func()) {
	target = must(url.Parse(os.Getenv(variable))).Host
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { listener.Close() })
	open := make(chan net.Conn, 100)
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			if isDown.Load() {
				client.Close()
				continue
			}
			server := must(net.Dial("tcp", target))
			open <- client
			open <- server
			go server.(*net.TCPConn).WriteTo(client)
			go client.(*net.TCPConn).WriteTo(server)
		}
	}()
	cut = func() {
		for len(open) > 0 {
			(<-open).Close()
		}
	}
	t.Cleanup(cut)
	return target, listener.Addr().String(), cut
}

func TestBrokenConnectionPreventsTheCommitOnlyAfterAWrite(t *testing.T) {
	items := newItems(t, "ACCEDE_TEST_MYSQL_DIRECT_URL")
	for _, driver := range []string{"pgx", "postgres", "mysql"} {
		t.Run(driver, func(t *testing.T) {
			variable, source, write := "ACCEDE_TEST_PROXY_URL", requiredURL(), insert
			if driver == "mysql" {
				variable, write = "ACCEDE_TEST_MYSQL_PROXY_URL", items.sql("INSERT INTO item (name) VALUES (?)")
				source = mySQLDSN(variable, "")
			}
			target, address, cut := cuttable(t, variable, new(atomic.Bool))
			db := openWith(t, driver, strings.Replace(source, target, address, 1))
			ignoringAfter := func(first string, args ...any) error {
				return accede.Transaction(t.Context(), "ignores", func(ctx context.Context) error {
					_ = inSQLTx(ctx, db, func(tx *sql.Tx) error {
						must(tx.ExecContext(ctx, first, args...))
						cut()
						return errorOf(tx.ExecContext(ctx, "SELECT 1"))
					})
					return nil
				})
			}
			rolledBack(t, ignoringAfter(write, rand.Text()), "a write may be lost")
			check(t, ignoringAfter("SELECT 1"))

			must(db.ExecContext(t.Context(), "SELECT 1"))
			cut()
			check(t, accede.Transaction(t.Context(), "replaces", func(ctx context.Context) error {
				return errorOf(db.ExecContext(ctx, write, rand.Text()))
			}))

			stale := must(db.Conn(t.Context()))
			defer stale.Close()
			cut()
			rolledBack(t, accede.Transaction(t.Context(), "does not repeat", func(ctx context.Context) error {
				_, _ = stale.ExecContext(ctx, write, rand.Text())
				return nil
			}), "was not repeated")
		})
	}
}

func TestUnreachableProxyPreventsTheCommitUntilItAnswers(t *testing.T) {
	// Each use runs a statement, or only begins a local transaction.
	type use func(context.Context) error
	open := func(t *testing.T, driver, variable, address string) (read, begin use) {
		source := proxyURL(variable)
		if driver == "mysql" {
			source = mySQLDSN(variable, "")
		}
		source = strings.Replace(source, must(url.Parse(os.Getenv(variable))).Host, address, 1)
		if driver == "pgxpool" {
			pool := openPool(t, must(pgxpool.ParseConfig(source)))
			return func(ctx context.Context) error { return errorOf(pool.Exec(ctx, "SELECT 1")) },
				func(ctx context.Context) error { return pgx.BeginFunc(ctx, pool, func(pgx.Tx) error { return nil }) }
		}
		db := openWith(t, driver, source)
		return func(ctx context.Context) error { return errorOf(db.ExecContext(ctx, "SELECT 1")) },
			func(ctx context.Context) error { return inSQLTx(ctx, db, func(*sql.Tx) error { return nil }) }
	}
	ignoringErrors := func(uses ...use) error {
		return accede.Transaction(t.Context(), "ignores", func(ctx context.Context) error {
			for _, use := range uses {
				_ = use(ctx)
			}
			return nil
		})
	}
	elsewhere := newWriter(t)
	for _, driver := range []string{"pgxpool", "pgx", "postgres", "mysql"} {
		t.Run(driver, func(t *testing.T) {
			proxy, direct := "ACCEDE_TEST_PROXY_URL", "ACCEDE_TEST_DIRECT_URL"
			if driver == "mysql" {
				proxy, direct = "ACCEDE_TEST_MYSQL_PROXY_URL", "ACCEDE_TEST_MYSQL_DIRECT_URL"
			}
			var isDown atomic.Bool
			_, address, cut := cuttable(t, proxy, &isDown)
			_, directAddress, cutDirect := cuttable(t, direct, &isDown)
			read, begin := open(t, driver, proxy, address)
			readDirectly, _ := open(t, driver, direct, directAddress)
			check(t, readDirectly(t.Context()))
			stop := func(context.Context) error {
				isDown.Store(true)
				cut()
				cutDirect()
				return nil
			}
			start := func(context.Context) error {
				isDown.Store(false)
				return nil
			}
			const reason = "could not connect to accede proxy"
			rolledBack(t, ignoringErrors(stop, read, elsewhere), reason)
			rolledBack(t, ignoringErrors(start, read, stop, begin), reason)
			check(t, ignoringErrors(readDirectly, readDirectly))
			check(t, ignoringErrors(func(ctx context.Context) error { return read(accede.Local(ctx)) }))
			check(t, ignoringErrors(begin, start, read))
			cut()
			check(t, accede.Transaction(t.Context(), "replaces", begin))
		})
	}
}

func TestPoolerInFrontOfTheProxyIsRefused(t *testing.T) {
	source := proxyURL("ACCEDE_TEST_POOLER_URL")
	pool := must(accedepgx.NewPool(t.Context(), source))
	defer pool.Close()
	for _, err := range []error{
		errorOf(pool.Exec(t.Context(), "SELECT 1")), errorOf(openWith(t, "pgx", source).ExecContext(t.Context(), "SELECT 1")),
	} {
		refused(t, err)
		contains(t, err.Error(), "--behind-pooler")
	}
}
