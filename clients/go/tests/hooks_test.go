package tests

import (
	"context"
	"net/http"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"accede"

	"github.com/jackc/pgx/v5/pgconn"
)

// journal collects the names of the hooks that have run.
type journal chan string

func (j journal) note(name string) func(context.Context) error {
	return func(ctx context.Context) error {
		j <- name + accede.CurrentXID(ctx).String()
		return ctx.Err()
	}
}

func (j journal) register(ctx context.Context) error {
	accede.AfterCommit(ctx, func(context.Context) error { return errSoldOut })
	accede.AfterCommit(ctx, j.note("first"))
	accede.AfterRollback(ctx, func(context.Context) error { panic("broken") })
	accede.AfterRollback(ctx, j.note("undone"))
	return accede.AfterCommit(ctx, j.note("second"))
}

func (j journal) read() string {
	var names []string
	for len(j) > 0 {
		names = append(names, <-j)
	}
	return strings.Join(names, " ")
}

func awaitHooks(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	check(t, accede.WaitForHooks(ctx))
}

func TestHooksOfTheOwnerRunBeforeItReturns(t *testing.T) {
	hooks := make(journal, 9)
	check(t, accede.Transaction(t.Context(), "hooks", hooks.register))
	equal(t, hooks.read(), "first second")
	rollBack(t, hooks.register)
	equal(t, hooks.read(), "undone")
	check(t, hooks.register(t.Context()))
	equal(t, hooks.read(), "first second")
}

func TestHooksOutlastAnUnreachableCoordinator(t *testing.T) {
	hooks := make(journal, 9)
	var polls atomic.Int32
	address := relay(t, func(w http.ResponseWriter, r *http.Request, _ http.Handler) bool {
		fails := path.Base(r.URL.Path) == "GetOutcome" && polls.Add(1) < 10
		if fails {
			w.WriteHeader(http.StatusBadGateway)
		}
		return fails
	})
	service := accede.Middleware{Client: newClient(t, accede.Config{Coordinator: address})}
	check(t, accede.Transaction(t.Context(), "hooks", func(ctx context.Context) error {
		headers := http.Header{}
		accede.SetHeaders(ctx, headers)
		return service.Serve(t.Context(), headers, hooks.register)
	}))
	awaitHooks(t)
	equal(t, hooks.read(), "first second")
}

func TestHooksRunAfterAnUnknownOutcome(t *testing.T) {
	hooks := make(journal, 9)
	client := newClient(t, accede.Config{Coordinator: losing(t, func() bool { return true }), CommitTimeout: time.Second})
	as[*accede.OutcomeUnknownError](t, client.Transaction(t.Context(), "unknown", hooks.register))
	awaitHooks(t)
	equal(t, hooks.read(), "first second")
}

func TestHooksOfAnUnknownXIDAreDropped(t *testing.T) {
	hooks := make(journal, 9)
	check(t, hooks.register(accede.WithXID(t.Context(), 5)))
	awaitHooks(t)
	equal(t, hooks.read(), "")
}

func TestWaitingHooksAreBounded(t *testing.T) {
	awaitHooks(t)
	rolledBack(t, accede.Transaction(t.Context(), "floods", func(ctx context.Context) error {
		for range 10_000 {
			check(t, accede.AfterCommit(ctx, nothing))
		}
		as[error](t, accede.AfterCommit(ctx, nothing))
		return nil
	}), "10000 hooks")
	awaitHooks(t)
}

func TestHookWithTheRequestContextIsRefusedInsideATransaction(t *testing.T) {
	hooks := make(journal, 9)
	check(t, accede.Middleware{}.Serve(t.Context(), nil, func(request context.Context) error {
		err := accede.Transaction(request, "mistaken", func(context.Context) error { return hooks.register(request) })
		contains(t, as[error](t, err).Error(), "pass the context")
		equal(t, hooks.read(), "")
		return hooks.register(request)
	}))
	equal(t, hooks.read(), "first second")
}

func TestRetryDropsTheCommitHooksOfFailedAttempts(t *testing.T) {
	hooks, attempts := make(journal, 9), 0
	check(t, accede.Transaction(t.Context(), "retries", func(ctx context.Context) error {
		return accede.Retry(ctx, func(ctx context.Context) error {
			check(t, accede.Retry(ctx, hooks.register))
			if attempts++; attempts < 3 {
				return &pgconn.PgError{Code: "40001"}
			}
			return nil
		})
	}))
	equal(t, hooks.read(), "first second")
}
