package tests

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"io"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"testing"

	"accede"
	"accede/accedegrpc"
	"accede/accedepgx"
	"accede/accedesql"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	pb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
)

const lostHeader = "x-accede-context"

func proxyURL(variable string) string { return os.Getenv(variable) + "?sslmode=disable" }

func openWith(t *testing.T, driver, source string) *sql.DB {
	db := must(accedesql.Open(driver, source))
	t.Cleanup(func() { db.Close() })
	return db
}

// newWriter returns a function that inserts a row through the proxy, on a pool without options.
func newWriter(t *testing.T) func(context.Context) error {
	pool := openPool(t, must(pgxpool.ParseConfig(proxyURL("ACCEDE_TEST_PROXY_URL"))))
	return func(ctx context.Context) error { return errorOf(pool.Exec(ctx, insert, rand.Text())) }
}

// newCaller returns a function that says which value of lostHeader the strict clients send.
func newCaller(t *testing.T) func(context.Context) string {
	url := startServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.Header.Get(lostHeader)) }))
	seen := make(chan string, 1)
	conn := dial(t, accedegrpc.Server{}, accedegrpc.Client{}, func(ctx context.Context, _ func()) error {
		seen <- strings.Join(metadata.ValueFromIncomingContext(ctx, lostHeader), "")
		return nil
	})
	return func(ctx context.Context) string {
		check(t, grpcCalls["unary"](ctx, pb.NewTestServiceClient(conn)))
		sent := <-seen
		equal(t, must(post(ctx, strictClient, url)).text, sent)
		return sent
	}
}

func TestWritesNeedNoMarkUntilTheFirstXID(t *testing.T) {
	if ranAlone(t) {
		return
	}
	writers := []func(context.Context) error{newWriter(t)}
	items, mySQL := newItems(t, "ACCEDE_TEST_MYSQL_DIRECT_URL"), openMySQL(t, 1)
	for _, db := range []*sql.DB{
		openWith(t, "pgx", proxyURL("ACCEDE_TEST_PROXY_URL")), openWith(t, "postgres", proxyURL("ACCEDE_TEST_HELD_URL")),
	} {
		writers = append(writers, func(ctx context.Context) error { return errorOf(db.ExecContext(ctx, insert, rand.Text())) },
			func(ctx context.Context) error {
				return inSQLTx(ctx, db, func(tx *sql.Tx) error {
					return errorOf(accede.Publish(ctx, tx, accede.PostgreSQL, accede.Message{Topic: "seeded"}))
				})
			})
	}
	sent, nowhere := newCaller(t), context.Background()
	for _, write := range writers {
		check(t, cmp.Or(write(nowhere), write(accede.Suspend(nowhere))))
	}
	check(t, items.add(nowhere, mySQL, "seed"))
	equal(t, sent(nowhere), "")

	areRefused := func(context.Context) error {
		for _, write := range writers {
			refused(t, write(nowhere))
		}
		contains(t, items.add(nowhere, mySQL, "lost").Error(), "has no XID")
		equal(t, sent(nowhere), "none")
		return nil
	}
	check(t, cmp.Or(inTransaction(t, areRefused)(), areRefused(nowhere)))
	items.expect("seed")
}

func TestMigrationNeedsNoMarkAndNoCoordinator(t *testing.T) {
	if ranAlone(t) {
		return
	}
	t.Setenv("ACCEDE_COORDINATOR", "")
	type Plan struct {
		ID   uint
		Name string `gorm:"uniqueIndex"`
	}
	for _, variable := range []string{"ACCEDE_TEST_PROXY_URL", "ACCEDE_TEST_HELD_URL"} {
		orm := must(gorm.Open(postgres.New(postgres.Config{Conn: openWith(t, "pgx", proxyURL(variable))})))
		check(t, cmp.Or(orm.AutoMigrate(&Plan{}), orm.Create(&Plan{Name: "free"}).Error, orm.Migrator().DropTable(&Plan{})))
	}
}

func TestDirectConnectionIsLeftAloneUntilTheFirstXID(t *testing.T) {
	if ranAlone(t) {
		return
	}
	db, items := openWith(t, "postgres", directURL()), newItems(t, "ACCEDE_TEST_MARIADB_URL")
	mySQL := openHooked(t, mySQLDSN("ACCEDE_TEST_MARIADB_URL", ""), 1)
	write := func(ctx context.Context) error {
		return cmp.Or(errorOf(db.ExecContext(ctx, insert, rand.Text())), items.add(ctx, mySQL, rand.Text()))
	}
	check(t, cmp.Or(write(t.Context()), write(accede.Job(t.Context())), accede.Middleware{}.Serve(t.Context(), nil, write)))
	check(t, inTransaction(t, nothing)())
	contains(t, accede.Middleware{}.Serve(t.Context(), nil, write).Error(), "cannot wait")
}

func TestLocalTransactionThatIsOpenAtTheFirstXIDCommitsOnlyItsEarlierWrites(t *testing.T) {
	if ranAlone(t) {
		return
	}
	rows := newCustomers(t)
	tx := must(openWith(t, "postgres", proxyURL("ACCEDE_TEST_PROXY_URL")).Begin())
	must(tx.Exec(insert, rows.email("before")))
	accede.WithXID(t.Context(), 1)
	must(tx.Exec("SAVEPOINT a"))
	equal(t, sqlState(t, errorOf(tx.Exec(insert, rows.email("after")))), "25006")
	must(tx.Exec("ROLLBACK TO a"))
	check(t, tx.Commit())
	rows.expect("before")
}

func TestRequestThatLostItsXIDIsUnmarkedInAProcessWithoutOne(t *testing.T) {
	if ranAlone(t) {
		return
	}
	write, sent, nowhere := newWriter(t), newCaller(t), context.Background()
	var outliving context.Context
	handler := accede.Handler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		outliving = r.Context()
		refused(t, write(outliving))
		refused(t, write(accede.Job(outliving)))
		equal(t, sent(outliving), "none")
		equal(t, write(nowhere) == nil, r.Method == "GET")
	}))
	for _, method := range []string{"POST", "GET"} {
		serve(handler, method, lostHeader, "none")
		refused(t, write(outliving))
		check(t, write(nowhere))
	}
	// An outsider cannot change what this process may write.
	equal(t, serve(accede.Handler(echoXID), "GET", accede.Header, "0000000000000001").Code, http.StatusBadRequest)
	check(t, write(nowhere))
	serve(accede.Handler(echoXID), "GET", joining("0000000000000001")...)
	refused(t, write(nowhere))
}

func TestStricterOptionsHoldInAProcessWithoutAnXID(t *testing.T) {
	if ranAlone(t) {
		return
	}
	refused(t, accede.Middleware{NoLocalByDefault: true}.Serve(t.Context(), nil, newWriter(t)))
	refused(t, errorOf(openPool(t, poolConfig(1)).Exec(t.Context(), insert, rand.Text())))
	refused(t, errorOf(openWrapped(t, "postgres").Exec(insert, rand.Text())))
	t.Setenv("PGOPTIONS", "-c accede.xid=required")
	refused(t, errorOf(openWith(t, "postgres", proxyURL("ACCEDE_TEST_PROXY_URL")).Exec(insert, rand.Text())))
}

func TestServerWarnsOnceOfAWriteThatWillBeRefused(t *testing.T) {
	if ranAlone(t) {
		return
	}
	var log bytes.Buffer
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	write, db, local := newWriter(t), openWith(t, "postgres", proxyURL("ACCEDE_TEST_PROXY_URL")), openWith(t, "postgres", localURL())
	check(t, cmp.Or(write(t.Context()), accede.Middleware{}.Serve(t.Context(), nil, write), write(accede.Job(t.Context()))))
	must(db.Exec("SELECT 1"))
	must(local.Exec(insert, rand.Text()))
	equal(t, log.String(), "")
	must(db.Exec("UPDATE public.customer SET email = 'secret' WHERE false"))
	check(t, write(t.Context()))
	equal(t, strings.Count(log.String(), "\n"), 1)
	contains(t, log.String(), `accede.Job or accede.Local" statement="update public.customer set"`)
}

func TestJobIsOrdinaryUnlessItIsCalledInATransaction(t *testing.T) {
	pool, rows, sent := openPool(t, poolConfig(2)), newCustomers(t), newCaller(t)
	job := func(ctx context.Context, name string) error {
		ctx = accede.Job(ctx)
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			return cmp.Or(errorOf(tx.Exec(ctx, insert, rows.email(name))), errorOf(accedepgx.Publish(ctx, tx, accede.Message{Topic: "ran"})))
		})
	}
	check(t, job(t.Context(), "scheduled"))
	outer := accede.Job(t.Context())
	equal(t, sent(outer), "")
	equal(t, accede.Transaction(outer, "fails", func(ctx context.Context) error {
		refused(t, job(outer, "lost"))
		equal(t, sent(outer), "none")
		return cmp.Or(job(ctx, "joined"), job(accede.Local(ctx), "audit"), errSoldOut)
	}), errSoldOut)
	check(t, job(outer, "afterwards"))
	rows.expect("scheduled", "audit", "afterwards")
}
