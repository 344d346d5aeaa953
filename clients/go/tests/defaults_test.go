package tests

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"accede"
	"accede/accedegrpc"
	"accede/accedesql"
	"accede/accedetest"

	"github.com/jackc/pgx/v5/pgconn"
	pb "google.golang.org/grpc/interop/grpc_testing"
)

func TestTransportIsStrict(t *testing.T) {
	address, transport := startServer(t, accede.Handler(http.NotFoundHandler())), accede.Transport(nil)
	ignoreFailure := func(transport http.RoundTripper) error {
		return inTransaction(t, func(ctx context.Context) error {
			return errorOf(post(ctx, &http.Client{Transport: transport}, address))
		})()
	}
	rolledBack(t, ignoreFailure(transport), "404")
	check(t, ignoreFailure(accede.LenientTransport(nil)))
}

func TestRequestsAreLocalByDefault(t *testing.T) {
	pool := openPool(t, poolConfig(1))
	write := func(ctx context.Context) error { return errorOf(pool.Exec(ctx, insert, rand.Text())) }
	overGRPC := func(server accedegrpc.Server) error {
		conn := dial(t, server, accedegrpc.Client{Lenient: true}, func(ctx context.Context, _ func()) error { return write(ctx) })
		return grpcCalls["unary"](t.Context(), pb.NewTestServiceClient(conn))
	}
	check(t, accede.Middleware{}.Serve(t.Context(), nil, func(ctx context.Context) error {
		refused(t, accede.Middleware{NoLocalByDefault: true}.Serve(ctx, nil, write))
		return write(ctx)
	}))
	check(t, accede.Middleware{NoLocalByDefault: true}.Serve(t.Context(), nil, func(ctx context.Context) error {
		refused(t, accede.Middleware{}.Serve(ctx, nil, write))
		return accede.Middleware{LocalByDefault: true}.Serve(ctx, nil, write)
	}))
	check(t, overGRPC(accedegrpc.Server{}))
	contains(t, fmt.Sprint(overGRPC(accedegrpc.Server{NoLocalByDefault: true})), "0A000")
}

// attemptsOf retries work in a transaction that rolls back. In its first attempt, work gets a statement that conflicts.
func attemptsOf(t *testing.T, conflict string, work func(ctx context.Context, statement string) error) (attempts int) {
	t.Helper()
	rollBack(t, func(ctx context.Context) error {
		err := accede.Retry(ctx, func(ctx context.Context) error {
			if attempts++; attempts == 1 {
				return work(ctx, conflict)
			}
			return work(ctx, "SELECT 1")
		})
		if attempts == 1 {
			contains(t, fmt.Sprint(err), "a write that it has committed")
			return nil
		}
		return err
	})
	return attempts
}

func TestRetryDoesNotRepeatACommittedWrite(t *testing.T) {
	eachDriver(t, func(t *testing.T, begin beginner, _ customers) {
		writeAnd := func(ctx context.Context, statement string) error {
			tx := begin(ctx)
			defer tx.rollBack()
			return cmp.Or(leaveHook(ctx), tx.exec(ctx, insert, rand.Text()), tx.exec(ctx, statement), tx.commit())
		}
		after := func(adapt func(context.Context) context.Context) func(context.Context, string) error {
			return func(ctx context.Context, statement string) error {
				return cmp.Or(writeWith(adapt(ctx), begin, rand.Text()), writeAnd(ctx, statement))
			}
		}
		same := func(ctx context.Context) context.Context { return ctx }
		equal(t, attemptsOf(t, conflict, after(same)), 1)
		equal(t, attemptsOf(t, conflict, after(accede.Local)), 2)
		equal(t, attemptsOf(t, conflict, writeAnd), 2)
	})
}

func TestRetryRepeatsATextThatAConflictHasUndone(t *testing.T) {
	db := openWrapped(t, "postgres")
	equal(t, attemptsOf(t, conflict, func(ctx context.Context, statement string) error {
		return errorOf(db.ExecContext(ctx, "INSERT INTO customer (email) VALUES (gen_random_uuid()); "+statement))
	}), 2)
}

func TestRetryDoesNotRepeatACommittedWriteInMySQL(t *testing.T) {
	db, rows := openMySQL(t, 1), newItems(t, "ACCEDE_TEST_MYSQL_DIRECT_URL")
	writeAnd := func(ctx context.Context, step string) error {
		return inSQLTx(ctx, db, func(tx *sql.Tx) error {
			name := rand.Text()
			if err := rows.add(ctx, tx, name); err != nil || step != "deadlock" {
				return err
			}
			rows.loseDeadlock(ctx, tx, name)
			return tx.Commit()
		})
	}
	equal(t, attemptsOf(t, "deadlock", writeAnd), 2)
	equal(t, attemptsOf(t, "deadlock", func(ctx context.Context, step string) error {
		return cmp.Or(rows.add(ctx, db, rand.Text()), writeAnd(ctx, step))
	}), 1)
}

func TestRetryDoesNotRepeatACommittedTransaction(t *testing.T) {
	begin, rows := pgxBeginner(t), newCustomers(t)
	contains(t, fmt.Sprint(accede.Retry(t.Context(), func(ctx context.Context) error {
		check(t, accede.Transaction(ctx, "once", func(ctx context.Context) error { return writeWith(ctx, begin, rows.email("once")) }))
		return &pgconn.PgError{Code: "40001"}
	})), "a write that it has committed")
}

func TestPoolThatIsLocalByItsURLIsLocalAgainAfterATransaction(t *testing.T) {
	env := accedetest.Start(t, newDatabaseURL())
	open := func(driver, options string) *sql.DB {
		address := must(url.Parse(env.DatabaseURL))
		address.RawQuery = "sslmode=disable" + options
		db := must(accedesql.Open(driver, address.String()))
		t.Cleanup(func() { db.Close() })
		return db
	}
	const write, local = "INSERT INTO job VALUES (gen_random_uuid())", "&options=-c%20accede.xid%3Dlocal"
	must(open("pgx", local).Exec("CREATE TABLE job (id uuid PRIMARY KEY)"))
	for _, db := range []*sql.DB{open("pgx", local), open("postgres", local)} {
		must(db.Exec(write))
		check(t, inTransaction(t, func(ctx context.Context) error { return errorOf(db.ExecContext(ctx, write)) })())
		must(db.Exec(write))
		check(t, inSQLTx(t.Context(), db, func(tx *sql.Tx) error {
			verifier := must(accede.NewVerifier(secrets[0]))
			return errorOf(accede.Receive(signed(sampleID, secrets[0], 0), tx, accede.PostgreSQL, verifier, rand.Text()))
		}))
	}
	refused(t, errorOf(open("pgx", "").Exec(write)))
}

func TestPoolThatIsLocalByItsUserInMySQLIsLocalAgainAfterATransaction(t *testing.T) {
	db := openHooked(t, strings.Replace(mySQLDSN("ACCEDE_TEST_MYSQL_PROXY_URL", ""), ":", "~local:", 1), 1)
	equal(t, toldXID(t.Context(), db), "local")
	rollBack(t, func(ctx context.Context) error {
		equal(t, toldXID(ctx, db), accede.CurrentXID(ctx).String())
		return nil
	})
	equal(t, toldXID(t.Context(), db), "local")
}
