package tests

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"os"
	"path"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"accede"
	"accede/accedepgx"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

var errDeadlock = &pgconn.PgError{Code: "40P01"}

func TestRetriesResolveADeadlockAcrossDatabases(t *testing.T) {
	var pools [2]*pgxpool.Pool
	for at, variable := range []string{"ACCEDE_TEST_HELD_URL", "ACCEDE_TEST_OTHER_URL"} {
		pools[at] = must(accedepgx.NewPool(t.Context(), os.Getenv(variable)))
		defer pools[at].Close()
		must(pools[at].Exec(accede.Job(t.Context()), "INSERT INTO balance VALUES ('go', 0) ON CONFLICT (id) DO UPDATE SET version = 0"))
	}
	add := func(ctx context.Context, at int) error {
		if _, err := pools[at].Exec(ctx, "UPDATE balance SET version = version + 1 WHERE id = 'go'"); err != nil {
			// As from a called service, so that only the coordinator knows of the deadlock.
			return errors.New(err.Error())
		}
		return nil
	}
	var locked, all sync.WaitGroup
	var runs atomic.Int32
	var results [2]error
	locked.Add(2)
	for first := range pools {
		meet := sync.OnceFunc(func() { locked.Done(); locked.Wait() })
		all.Go(func() {
			results[first] = accede.Transaction(t.Context(), "crosses", func(ctx context.Context) error {
				runs.Add(1)
				err := add(ctx, first)
				meet()
				return cmp.Or(err, add(ctx, 1-first))
			}, accede.WithRetries(5))
		})
	}
	all.Wait()
	check(t, errors.Join(results[:]...))
	equal(t, runs.Load() > 2, true)
	for _, pool := range pools {
		equal(t, must(pool.Exec(t.Context(), "SELECT FROM balance WHERE id = 'go' AND version = 2")).RowsAffected(), 1)
	}
}

func TestRetriesRunEachAttemptInATransactionOfItsOwn(t *testing.T) {
	pool, rows, hooks := openPool(t, poolConfig(1)), newCustomers(t), make(journal, 9)
	xids := map[accede.XID]bool{}
	check(t, accede.Transaction(t.Context(), "retries", func(ctx context.Context) error {
		xids[accede.CurrentXID(ctx)] = true
		check(t, cmp.Or(errorOf(pool.Exec(ctx, insert, rows.email("once"))), hooks.register(ctx)))
		if len(xids) < 3 {
			return errorOf(pool.Exec(ctx, conflict))
		}
		return nil
	}, accede.WithRetries(2)))
	equal(t, hooks.read(), "undone undone first second")
	rows.expect("once")
}

func TestRetriesStop(t *testing.T) {
	client := newClient(t, accede.Config{})
	runs := func(ctx context.Context, client *accede.Client, retries int, work func(context.Context) error) (count int, err error) {
		err = client.Transaction(ctx, "stops", func(ctx context.Context) error { count++; return work(ctx) }, accede.WithRetries(retries))
		return count, err
	}
	failing := func(ctx context.Context, client *accede.Client, retries int, failure error) int {
		count, err := runs(ctx, client, retries, func(context.Context) error { return failure })
		equal(t, err, failure)
		return count
	}
	equal(t, failing(t.Context(), client, 0, errDeadlock), 1)
	equal(t, failing(t.Context(), client, 2, errDeadlock), 3)
	equal(t, failing(t.Context(), client, 2, errSoldOut), 1)
	equal(t, failing(t.Context(), client, 2, errors.Join(errDeadlock, &accede.OutcomeUnknownError{})), 1)
	rollBack(t, func(joined context.Context) error {
		equal(t, failing(joined, client, 2, errDeadlock), 1)
		return nil
	})

	unconfirmed := newClient(t, accede.Config{Coordinator: relay(t, func(w http.ResponseWriter, r *http.Request, _ http.Handler) bool {
		refuses := path.Base(r.URL.Path) == "RollBack"
		if refuses {
			w.WriteHeader(http.StatusForbidden)
		}
		return refuses
	})})
	equal(t, failing(t.Context(), unconfirmed, 2, errDeadlock), 1)
	unknown := newClient(t, accede.Config{Coordinator: losing(t, func() bool { return true }), CommitTimeout: 100 * time.Millisecond})
	count, err := runs(t.Context(), unknown, 2, nothing)
	as[*accede.OutcomeUnknownError](t, err)
	equal(t, count, 1)

	count, _ = runs(t.Context(), client, 2, func(ctx context.Context) error {
		check(t, client.Commit(ctx, accede.CurrentXID(ctx)))
		return errDeadlock
	})
	equal(t, count, 1)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	count, _ = runs(ctx, client, 2, func(context.Context) error { cancel(); return errDeadlock })
	equal(t, count, 1)

	enclosing := pgxBeginner(t)(t.Context())
	defer enclosing.rollBack()
	count, err = runs(t.Context(), client, 2, func(ctx context.Context) error { return enclosing.exec(ctx, conflict) })
	equal(t, sqlState(t, err), "40001")
	equal(t, count, 1)

	retryable := adding(t, func(string) map[string]any { return map[string]any{"retryable": true} })
	count, err = runs(t.Context(), retryable, 2, func(ctx context.Context) error { return accede.RollBackOnly(ctx, "a call failed") })
	equal(t, as[*accede.RolledBackError](t, err).Retryable, true)
	equal(t, count, 3)
}

func TestRetriesStopUnlessTheUndoHasEnded(t *testing.T) {
	for _, status := range []string{"STATUS_STUCK", "STATUS_ROLLING_BACK"} {
		for _, wait := range []time.Duration{0, 50 * time.Millisecond} {
			client, runs := adding(t, func(string) map[string]any { return map[string]any{"status": status} }), 0
			work := func(context.Context) error { runs++; return errDeadlock }
			equal[error](t, client.Transaction(t.Context(), "stops", work, accede.WithRetries(2), accede.WithUndoWait(wait)), errDeadlock)
			equal(t, runs, 1)
		}
	}
}
