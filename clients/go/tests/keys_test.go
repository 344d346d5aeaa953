package tests

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"database/sql"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"accede"
	"accede/accedepgx"
	"accede/accedesql"

	"github.com/lib/pq"
)

type receipt struct {
	Number int64
	Note   string
}

// orders places one order under one key, and counts the runs of its function.
type orders struct {
	client *accede.Client
	key    string
	db     accede.Option
	runs   atomic.Int64
}

func newOrders(t *testing.T, db accede.Option) *orders {
	return &orders{client: newClient(t, accede.Config{}), key: rand.Text(), db: db}
}

func (o *orders) place(ctx context.Context, request any, work func(context.Context) error, opts ...accede.Option) (placed receipt, err error) {
	err = o.client.Transaction(ctx, "order", func(ctx context.Context) error {
		placed = receipt{1<<60 + o.runs.Add(1), awkward}
		return work(ctx)
	}, append(opts, accede.WithKey(o.key), accede.WithRequest(request), accede.WithResult(&placed), o.db)...)
	return placed, err
}

// forgetful returns a client for which the coordinator has never seen a key, as after its retention.
func forgetful(t *testing.T) *accede.Client {
	return newClient(t, accede.Config{Coordinator: relay(t, func(_ http.ResponseWriter, r *http.Request, _ http.Handler) bool {
		body := strings.Replace(string(must(io.ReadAll(r.Body))), `"key":"`, `"key":"`+rand.Text(), 1)
		r.Body, r.ContentLength = io.NopCloser(strings.NewReader(body)), int64(len(body))
		return false
	})})
}

func eachKeyDatabase(t *testing.T, test func(*testing.T, *orders)) {
	for name, open := range map[string]func(*testing.T) accede.Database{
		"MySQL": func(t *testing.T) accede.Database { return accedesql.Database(openMySQL(t, 4)) },
		"pgx":   func(t *testing.T) accede.Database { return accedepgx.Database(openPool(t, poolConfig(4))) },
	} {
		t.Run(name, func(t *testing.T) { test(t, newOrders(t, accede.WithDatabase(open(t)))) })
	}
}

func TestRequestsAreComparedByTheirExactJSON(t *testing.T) {
	o, ctx := newOrders(t, accede.WithoutDatabase()), t.Context()
	first := must(o.place(ctx, struct{ B, A int64 }{1<<60 + 1, 2}, nothing))
	equal(t, must(o.place(ctx, map[string]any{"A": 2, "B": 1<<60 + 1}, nothing)), first)
	as[*accede.KeyReusedError](t, errorOf(o.place(ctx, map[string]any{"A": 2, "B": 1 << 60}, nothing)))
}

func TestDatabaseRemembersAKeyThatTheCoordinatorHasForgotten(t *testing.T) {
	eachKeyDatabase(t, func(t *testing.T, o *orders) {
		first := must(o.place(t.Context(), 1, nothing))
		o.client = forgetful(t)
		equal(t, must(o.place(t.Context(), 1, nothing)), first)
		as[*accede.KeyReusedError](t, errorOf(o.place(t.Context(), 2, nothing)))
		equal(t, o.runs.Load(), 1)
	})
}

func TestStoredKeyWithoutAResultReadsAsNull(t *testing.T) {
	key, result := rand.Text(), new(int)
	id, content := sha256.Sum256([]byte("accede-key\x00order\x00"+key)), sha256.Sum256([]byte("null"))
	row := fmt.Sprintf(`{"content": "%d"}`, binary.BigEndian.Uint64(content[:]))
	must(newCustomers(t).direct.Exec(t.Context(), "INSERT INTO accede_answer VALUES ($1, $2)", [16]byte(id[:]), []byte(row)))
	check(t, accede.Transaction(t.Context(), "order", func(context.Context) error { return errSoldOut },
		accede.WithKey(key), accede.WithRequest(nil), accede.WithResult(&result), accede.WithDatabase(accedepgx.Database(openPool(t, poolConfig(1))))))
	equal(t, result, nil)
}

func TestJoinedKeyFollowsTheOuterTransaction(t *testing.T) {
	eachKeyDatabase(t, func(t *testing.T, o *orders) {
		var placed receipt
		place := func(ctx context.Context) (err error) {
			placed, err = o.place(ctx, 1, nothing)
			return err
		}
		// The duplicate begins while the first result may still be undone.
		var duplicate sync.WaitGroup
		var duplicateErr error
		rollBack(t, func(ctx context.Context) error {
			err := place(ctx)
			duplicate.Go(func() { duplicateErr = accede.Transaction(t.Context(), "outer", place) })
			return err
		})
		duplicate.Wait()
		check(t, duplicateErr)
		equal(t, placed.Number, 1<<60+2)
		check(t, accede.Transaction(t.Context(), "outer", place))
		equal(t, placed.Number, 1<<60+2)
	})
	rollBack(t, func(ctx context.Context) error {
		contains(t, fmt.Sprint(errorOf(newOrders(t, accede.WithoutDatabase()).place(ctx, 1, nothing))), "needs a database")
		return nil
	})
}

func TestOneOfTwoJoinedTransactionsStoresItsKey(t *testing.T) {
	eachKeyDatabase(t, func(t *testing.T, o *orders) {
		joined := func(work func(context.Context) error) error {
			return accede.Transaction(t.Context(), "outer", func(ctx context.Context) error { return errorOf(o.place(ctx, 1, work)) })
		}
		as[*accede.InProgressError](t, joined(func(context.Context) error { return joined(nothing) }))
	})
}

func TestJoinedKeyCommitsOnlyWithTheLocalTransactionAroundIt(t *testing.T) {
	db := accede.WithDatabase(accedepgx.Database(openPool(t, poolConfig(1))))
	for name, begin := range map[string]beginner{"pgx": pgxBeginner(t), "pq": sqlBeginner(openWrapped(t, "postgres"))} {
		t.Run(name, func(t *testing.T) {
			o, rows := newOrders(t, db), newCustomers(t)
			place := func(end func(openTx) error) error {
				return accede.Transaction(t.Context(), "outer", func(ctx context.Context) error {
					return accede.Retry(ctx, func(ctx context.Context) error {
						tx := begin(ctx)
						must(o.place(ctx, 1, func(ctx context.Context) error { return tx.exec(ctx, insert, rows.email("order")) }))
						return end(tx)
					})
				})
			}
			rolledBack(t, place(func(tx openTx) error { return tx.rollBack() }), "result was stored")
			// A second attempt would find the key, and skip the write.
			conflict := error(errDeadlock)
			equal(t, errors.Is(place(func(tx openTx) (err error) {
				err, conflict = conflict, nil
				return cmp.Or(tx.rollBack(), err)
			}), errDeadlock), true)
			check(t, place(func(tx openTx) error { return tx.commit() }))
			rows.expect("order")
		})
	}
}

func TestEachRetryClaimsTheKeyAgain(t *testing.T) {
	eachKeyDatabase(t, func(t *testing.T, o *orders) {
		first := must(o.place(t.Context(), 1, func(context.Context) error {
			return map[int64]error{1: errDeadlock}[o.runs.Load()]
		}, accede.WithRetries(1)))
		equal(t, must(o.place(t.Context(), 1, nothing)), first)
		equal(t, o.runs.Load(), 2)
	})
}

func TestResultOfAResolvedUnknownOutcomeComesFromTheDatabase(t *testing.T) {
	test := func(t *testing.T, o *orders) (receipt, error) {
		client := o.client
		o.client = refusing(t, "Keys/Commit", http.StatusForbidden)
		unknown := as[*accede.OutcomeUnknownError](t, errorOf(o.place(t.Context(), 1, nothing)))
		check(t, client.Commit(t.Context(), unknown.XID))
		return o.place(t.Context(), 1, nothing)
	}
	eachKeyDatabase(t, func(t *testing.T, o *orders) { equal(t, must(test(t, o)).Number, 1<<60+1) })
	contains(t, fmt.Sprint(errorOf(test(t, newOrders(t, accede.WithoutDatabase())))), "has committed")
}

func TestBadKeyOrRequestRunsNothing(t *testing.T) {
	plain := openSQL(t, "pgx", os.Getenv("ACCEDE_TEST_PROXY_URL"))
	for reason, option := range map[string]accede.Option{
		"key is empty":      accede.WithKey(""),
		"256 bytes":         accede.WithKey(strings.Repeat("é", 128)),
		"cents is left out": accede.WithRequest([]any{hidden{"a", 1}}),
		"not UTF-8":         accede.WithRequest("\xff"),
		"unsupported type":  accede.WithRequest(nothing),
		"no hook":           accede.WithDatabase(accedesql.Database(plain)),
	} {
		err := accede.Transaction(t.Context(), "order", nil, accede.WithKey(rand.Text()), accede.WithRequest(1), accede.WithoutDatabase(), option)
		contains(t, as[*accede.BeginError](t, err).Error(), reason)
	}
	err := refusing(t, "Claim", http.StatusNotFound).Transaction(t.Context(), "order", nil,
		accede.WithKey("a"), accede.WithRequest(1), accede.WithoutDatabase())
	contains(t, as[*accede.BeginError](t, err).Error(), "has no method")
}

func TestResultThatADuplicateWouldNotGetRollsBack(t *testing.T) {
	pool, rows, key := openPool(t, poolConfig(1)), newCustomers(t), rand.Text()
	place := func(result accede.Option) error {
		return accede.Transaction(t.Context(), "order", func(ctx context.Context) error {
			return errorOf(pool.Exec(ctx, insert, rows.email("once")))
		}, accede.WithKey(key), accede.WithRequest(1), result, accede.WithDatabase(accedepgx.Database(pool)))
	}
	var number any = 7
	largest, tooLarge := strings.Repeat("a", 65534), strings.Repeat("a", 65535)
	rolledBack(t, place(accede.WithResult(&hidden{"a", 1})), "cents is left out")
	rolledBack(t, place(accede.WithResult(&number)), "float64")
	rolledBack(t, place(accede.WithResult(&tooLarge)), "65537 bytes")
	rows.expect()
	check(t, place(accede.WithResult(&largest)))
	contains(t, fmt.Sprint(place(accede.WithResult(new(time.Duration)))), "has committed")
	rows.expect("once")
}

// ranAlone runs the test in a process of its own, unless this is that process.
func ranAlone(t *testing.T) bool {
	if os.Getenv("ACCEDE_TEST_ALONE") != "" {
		return false
	}
	alone := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	alone.Env = append(os.Environ(), "ACCEDE_TEST_ALONE=1")
	if output, err := alone.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	return true
}

// The default depends on all pools of the process, so this test needs one of its own.
func TestDefaultDatabaseIsTheOnlyHookedPool(t *testing.T) {
	if ranAlone(t) {
		return
	}
	client := forgetful(t)
	keeps := func() string {
		key, runs := accede.WithKey(rand.Text()), 0
		place := func() error {
			return client.Transaction(t.Context(), "order", func(context.Context) error { runs++; return nil }, key, accede.WithRequest(1))
		}
		if err := cmp.Or(place(), place()); errors.As(err, new(*accede.BeginError)) && strings.Contains(err.Error(), "pass WithDatabase") {
			return "asks"
		} else if err != nil {
			return err.Error()
		}
		return map[int]string{1: "database", 2: "coordinator"}[runs]
	}
	equal(t, keeps(), "asks")
	pool := must(accedepgx.NewPool(t.Context(), requiredURL()))
	accedepgx.OpenDB(pool)
	equal(t, keeps(), "database")
	db := openWrapped(t, "postgres")
	equal(t, keeps(), "asks")
	pool.Close()
	equal(t, keeps(), "database")
	unknown := sql.OpenDB(accedesql.Connector(must(pq.NewConnector(requiredURL()))))
	equal(t, keeps(), "asks")
	check(t, unknown.Close())
	equal(t, keeps(), "database")
	check(t, db.Close())
	openPool(t, poolConfig(1))
	equal(t, keeps(), "asks")
}
