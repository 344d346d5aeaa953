package tests

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"testing"

	"accede"
	"accede/accedegrpc"
	"accede/accedesql"
	"accede/accedetest"

	"github.com/jackc/pgx/v5/pgconn"
	pb "google.golang.org/grpc/interop/grpc_testing"
)

func useLevel(t *testing.T) { t.Setenv("ACCEDE_SAFETY", "1") }

func TestUnknownLevelStopsTheProcess(t *testing.T) {
	t.Setenv("ACCEDE_SAFETY", "true")
	output, err := exec.Command(os.Args[0], "-test.run=^$").CombinedOutput()
	as[*exec.ExitError](t, err)
	contains(t, string(output), `"true" is not a level that this version knows; set ACCEDE_SAFETY to 1, or upgrade Accede`)
}

func TestLevelOverridesTheSwitchOfTheChecks(t *testing.T) {
	useLevel(t)
	t.Setenv("ACCEDE_CHECKS", "warn")
	err := inTransaction(t, nothing, accede.WithKey(rand.Text()), accede.WithoutDatabase())()
	equal(t, strings.HasSuffix(fmt.Sprint(err), "pass WithRequest"), true)
}

func TestLevelMakesTheTransportStrict(t *testing.T) {
	address, transport := startServer(t, accede.Handler(http.NotFoundHandler())), accede.Transport(nil)
	ignoreFailure := func(transport http.RoundTripper) error {
		return inTransaction(t, func(ctx context.Context) error {
			return errorOf(post(ctx, &http.Client{Transport: transport}, address))
		})()
	}
	t.Setenv("ACCEDE_CHECKS", "all")
	check(t, ignoreFailure(transport))
	useLevel(t)
	rolledBack(t, ignoreFailure(transport), "404")
	check(t, ignoreFailure(accede.LenientTransport(nil)))
}

func TestLevelMakesRequestsLocalByDefault(t *testing.T) {
	pool := openPool(t, poolConfig(1))
	write := func(ctx context.Context) error { return errorOf(pool.Exec(ctx, insert, rand.Text())) }
	overGRPC := func(server accedegrpc.Server) error {
		conn := dial(t, server, accedegrpc.Client{Lenient: true}, func(ctx context.Context, _ func()) error { return write(ctx) })
		return grpcCalls["unary"](t.Context(), pb.NewTestServiceClient(conn))
	}
	refused(t, accede.Middleware{}.Serve(t.Context(), nil, write))
	useLevel(t)
	check(t, accede.Middleware{}.Serve(t.Context(), nil, func(ctx context.Context) error {
		refused(t, accede.Middleware{NoLocalByDefault: true}.Serve(ctx, nil, write))
		return write(ctx)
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

func TestLevelKeepsRetryFromRepeatingACommittedWrite(t *testing.T) {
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
		equal(t, attemptsOf(t, conflict, after(same)), 2)
		useLevel(t)
		equal(t, attemptsOf(t, conflict, after(same)), 1)
		equal(t, attemptsOf(t, conflict, after(accede.Local)), 2)
		equal(t, attemptsOf(t, conflict, writeAnd), 2)
	})
}

func TestLevelLetsRetryRepeatATextThatAConflictHasUndone(t *testing.T) {
	useLevel(t)
	db := openWrapped(t, "postgres")
	equal(t, attemptsOf(t, conflict, func(ctx context.Context, statement string) error {
		return errorOf(db.ExecContext(ctx, "INSERT INTO customer (email) VALUES (gen_random_uuid()); "+statement))
	}), 2)
}

func TestLevelKeepsRetryFromRepeatingACommittedWriteInMySQL(t *testing.T) {
	useLevel(t)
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

func TestLevelKeepsRetryFromRepeatingACommittedTransaction(t *testing.T) {
	useLevel(t)
	begin, rows := pgxBeginner(t), newCustomers(t)
	contains(t, fmt.Sprint(accede.Retry(t.Context(), func(ctx context.Context) error {
		check(t, accede.Transaction(ctx, "once", func(ctx context.Context) error { return writeWith(ctx, begin, rows.email("once")) }))
		return &pgconn.PgError{Code: "40001"}
	})), "a write that it has committed")
}

func TestLevelRefusesAKeyWithoutADatabase(t *testing.T) {
	if ranAlone(t) {
		return
	}
	useLevel(t)
	key, request := accede.WithKey(rand.Text()), accede.WithRequest(1)
	refusal := as[*accede.BeginError](t, inTransaction(t, nothing, key, request)())
	contains(t, refusal.Error(), "WithDatabase, or pass WithoutDatabase")
	check(t, inTransaction(t, nothing, key, request, accede.WithoutDatabase())())
}

// The proxy of the environment gets the level, and so refuses the writes that are not local.
func TestPoolThatIsLocalByItsURLIsLocalAgainAfterATransaction(t *testing.T) {
	useLevel(t)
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
