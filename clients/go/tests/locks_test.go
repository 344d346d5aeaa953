package tests

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"path"
	"sync/atomic"
	"testing"
	"time"

	"accede"
)

func hold(context.Context, uint64) error { return nil }

// tryLock takes a lock as another holder would.
func tryLock(t *testing.T, name string, opts ...accede.LockOption) error {
	return accede.Lock(t.Context(), name, hold, append(opts, accede.WithWait(0))...)
}

func TestPanicReleasesTheLock(t *testing.T) {
	name := rand.Text()
	defer func() {
		equal[any](t, recover(), errSoldOut)
		check(t, tryLock(t, name))
	}()
	accede.Lock(t.Context(), name, func(context.Context, uint64) error { panic(errSoldOut) })
}

func TestLostLockCancelsItsContext(t *testing.T) {
	t.Parallel()
	as[*accede.LockLostError](t, refusing(t, "Renew", http.StatusForbidden).Lock(t.Context(), rand.Text(), func(ctx context.Context, _ uint64) error {
		<-ctx.Done()
		as[*accede.LockLostError](t, context.Cause(ctx))
		return ctx.Err()
	}, accede.WithTerm(6*time.Second)))
}

func TestTakeIsRepeatedOnlyIfItHadNoEffect(t *testing.T) {
	follower := responding(t, 503, `{"refusal": "NOT_LEADER"}`)
	leader := relay(t, func(http.ResponseWriter, *http.Request, http.Handler) bool { return false })
	check(t, newClient(t, accede.Config{Coordinator: follower + "," + leader}).Lock(t.Context(), rand.Text(), hold))
	err := losingFirst(t, "Take").Lock(t.Context(), rand.Text(), hold, accede.WithShared())
	contains(t, fmt.Sprint(err), "cannot take lock")
}

func TestWaitBeyondTheCoordinatorsLimitRejoinsTheQueue(t *testing.T) {
	var takes atomic.Int32
	client := newClient(t, accede.Config{Coordinator: relay(t, func(w http.ResponseWriter, r *http.Request, _ http.Handler) bool {
		timesOut := path.Base(r.URL.Path) == "Take" && takes.Add(1) <= 2
		if timesOut {
			http.Error(w, `{"refusal": "LOCK_WAIT_TIMED_OUT"}`, http.StatusConflict)
		}
		return timesOut
	})})
	as[*accede.LockTimeoutError](t, client.Lock(t.Context(), rand.Text(), hold, accede.WithWait(10*time.Minute)))
	check(t, client.Lock(t.Context(), rand.Text(), hold, accede.WithWait(time.Hour)))
}

func TestLockIsRefusedWithBadOptions(t *testing.T) {
	name := rand.Text()
	contains(t, fmt.Sprint(tryLock(t, name, accede.WithTerm(0))), "term")
	contains(t, fmt.Sprint(accede.Lock(t.Context(), name, nil, accede.WithWait(-1))), "wait")
	equal(t, errors.Is(accede.Lock(canceled(t.Context()), name, nil), context.Canceled), true)
}
