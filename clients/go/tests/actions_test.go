package tests

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"accede"
	"accede/accedegrpc"

	pb "google.golang.org/grpc/interop/grpc_testing"
)

// newActions returns actions that the coordinator can call, behind the strictest middleware.
func newActions(t *testing.T) (*accede.Actions, string) {
	url := newReceiverURL()
	actions := must(accede.NewActions(url+"/", otherSecret, secrets[1]))
	receive(t, url, accede.Middleware{Strict: true}.Handler(actions))
	return actions, url
}

// card is an action that notes each call of its handlers.
type card struct {
	*accede.Defined[int, string]
	t     *testing.T
	mu    sync.Mutex
	calls []string
}

type cardOptions struct {
	run      func(ctx context.Context, cents int) error
	confirms bool
	timeout  time.Duration
}

func newCard(t *testing.T, chosen cardOptions) *card {
	actions, _ := newActions(t)
	return defineCard(t, actions, chosen)
}

func defineCard(t *testing.T, actions *accede.Actions, chosen cardOptions) *card {
	c := &card{t: t}
	action := accede.Action[int, string]{
		Run: func(ctx context.Context, call *accede.Call, cents int) (string, error) {
			defer c.note(ctx, "run %d", cents)
			if chosen.run != nil {
				return call.Key, chosen.run(ctx, cents)
			}
			return call.Key, nil
		},
		Cancel: func(ctx context.Context, call *accede.Call, cents int, key *string) error {
			if key == nil {
				return c.note(ctx, "cancel %d blindly", cents)
			}
			return c.note(ctx, "cancel %d%s", cents, strings.TrimPrefix(*key, call.Key))
		},
		Timeout: chosen.timeout,
	}
	if chosen.confirms {
		action.Confirm = func(ctx context.Context, call *accede.Call, cents int, key string) error {
			return c.note(ctx, "confirm %d%s", cents, strings.TrimPrefix(call.Key, key))
		}
	}
	c.Defined = accede.Define(actions, "card.charge", action)
	return c
}

func (c *card) note(ctx context.Context, format string, args ...any) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.calls = append(c.calls, fmt.Sprintf(format, args...)+accede.CurrentXID(ctx).String())
	return nil
}

func (c *card) read() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.calls
}

func (c *card) expect(calls ...string) {
	c.t.Helper()
	await(c.t, fmt.Sprint("the calls are ", calls), func() bool { return len(c.read()) >= len(calls) })
	equal(c.t, strings.Join(c.read(), ", "), strings.Join(calls, ", "))
}

func (c *card) charge(ctx context.Context) error { return errorOf(c.Call(ctx, 7)) }

// ignoring returns work that swallows the error, and keeps it for the test.
func ignoring(work func(context.Context) error, into *error) func(context.Context) error {
	return func(ctx context.Context) error {
		*into = work(ctx)
		return nil
	}
}

// refusing returns a client whose calls of one method get a status without reaching the coordinator.
func refusing(t *testing.T, method string, status int) *accede.Client {
	return newClient(t, accede.Config{Coordinator: relay(t, func(w http.ResponseWriter, r *http.Request, _ http.Handler) bool {
		fails := strings.HasSuffix(r.URL.Path, method)
		if fails {
			w.WriteHeader(status)
		}
		return fails
	})})
}

// losingFirst returns a client that loses the first response to each of the methods.
func losingFirst(t *testing.T, methods ...string) *accede.Client {
	var due sync.Map
	for _, method := range methods {
		due.Store(method, true)
	}
	return newClient(t, accede.Config{Coordinator: relay(t, func(_ http.ResponseWriter, r *http.Request, forward http.Handler) bool {
		if _, isDue := due.LoadAndDelete(path.Base(r.URL.Path)); isDue {
			forward.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		return false
	})})
}

func TestFailedRunRollsBackEvenIfTheCallerIgnoresIt(t *testing.T) {
	for name, run := range map[string]func() error{
		"error":  func() error { return errSoldOut },
		"panic":  func() error { panic(errSoldOut) },
		"Goexit": func() error { runtime.Goexit(); return nil },
	} {
		t.Run(name, func(t *testing.T) {
			card := newCard(t, cardOptions{timeout: time.Hour, run: func(context.Context, int) error { return run() }})
			var caught any
			rolledBack(t, accede.Transaction(t.Context(), "order", func(ctx context.Context) error {
				var caller sync.WaitGroup
				caller.Go(func() {
					defer func() { caught = cmp.Or(recover(), caught) }()
					caught = card.charge(ctx)
				})
				caller.Wait()
				return nil
			}), `the action "card.charge" failed`)
			equal(t, caught == errSoldOut, name != "Goexit")
			card.expect("run 7", "cancel 7 blindly")
		})
	}
}

func TestActionInAnotherGoroutineIsPending(t *testing.T) {
	t.Parallel()
	started, resume, result := make(chan struct{}), make(chan struct{}), make(chan error)
	card := newCard(t, cardOptions{run: func(context.Context, int) error { close(started); <-resume; return nil }})
	rolledBack(t, accede.Transaction(t.Context(), "order", func(ctx context.Context) error {
		go func() { result <- card.charge(ctx) }()
		<-started
		return nil
	}, accede.WithUndoWait(0)), "still in flight")
	card.expect()
	close(resume)
	contains(t, as[*accede.ActionError](t, <-result).Error(), "rolled back while it ran")
	await(t, "it is canceled", func() bool { return len(card.read()) == 2 })
	equal(t, card.read()[0], "run 7")
	contains(t, card.read()[1], "cancel 7")
}

func TestCancellationReachesRunOnlyAfterItsTimeout(t *testing.T) {
	t.Parallel()
	const timeout = 300 * time.Millisecond
	ctx, cancel := context.WithCancel(t.Context())
	card := newCard(t, cardOptions{timeout: timeout, run: func(ctx context.Context, _ int) error {
		cancel()
		<-ctx.Done()
		return ctx.Err()
	}})
	began := time.Now()
	equal(t, accede.Transaction(ctx, "order", card.charge, accede.WithUndoWait(0)), context.Canceled)
	equal(t, time.Since(began) >= timeout, true)
	card.expect("run 7", "cancel 7 blindly")
}

func TestCancellationDuringTheRegistrationSkipsRunAndReportsIt(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	client := newClient(t, accede.Config{Coordinator: relay(t, func(_ http.ResponseWriter, r *http.Request, _ http.Handler) bool {
		if path.Base(r.URL.Path) == "Add" {
			cancel()
		}
		return false
	})})
	card := newCard(t, cardOptions{timeout: time.Hour})
	equal(t, errors.Is(client.Transaction(ctx, "order", card.charge), context.Canceled), true)
	card.expect("cancel 7 blindly")
}

func TestActionOutsideATransactionDoesNotRun(t *testing.T) {
	card := newCard(t, cardOptions{})
	equal(t, errors.Is(card.charge(t.Context()), accede.ErrNoTransaction), true)
	contains(t, as[*accede.ActionError](t, card.charge(finished(t))).Error(), "has ended")
	rollBack(t, func(ctx context.Context) error {
		equal(t, errors.Is(card.charge(accede.Local(ctx)), accede.ErrNoTransaction), true)
		return nil
	})
	card.expect()
}

func TestRefusedRegistrationRunsNothingAndRollsBack(t *testing.T) {
	client := newClient(t, accede.Config{})
	for reason, c := range map[string]struct {
		client      *accede.Client
		url, secret string
	}{
		"saga_callbacks": {client, startServer(t, http.NotFoundHandler()), secrets[0]},
		"secret":         {client, newReceiverURL(), otherSecret},
		"has no method":  {refusing(t, "Add", http.StatusNotFound), newReceiverURL(), secrets[0]},
	} {
		card := defineCard(t, must(accede.NewActions(c.url, c.secret)), cardOptions{})
		var err error
		rolledBack(t, c.client.Transaction(t.Context(), "order", ignoring(card.charge, &err)), "card.charge")
		contains(t, as[*accede.ActionError](t, err).Error(), reason)
		card.expect()
	}
}

func TestActionLeftOverFromARepeatedAttemptRollsBack(t *testing.T) {
	card := newCard(t, cardOptions{confirms: true})
	var leftOver func() error
	rolledBack(t, accede.Transaction(t.Context(), "order", func(ctx context.Context) error {
		return accede.Retry(ctx, func(ctx context.Context) error {
			if leftOver != nil {
				return leftOver()
			}
			leftOver = func() error { return card.charge(ctx) }
			return errDeadlock
		})
	}), "take effect twice")
	card.expect("run 7", "cancel 7")
}

func TestRetryDoesNotRepeatACallThatMayHaveWritten(t *testing.T) {
	url := startServer(t, accede.Handler(echoXID))
	stub := pb.NewTestServiceClient(dial(t, accedegrpc.Server{}, accedegrpc.Client{}, func(context.Context, func()) error { return nil }))
	for method, want := range map[string]int{"GET": 2, "HEAD": 2, "OPTIONS": 2, "POST": 1, "PUT": 1, "unary": 1, "both streams": 1} {
		attempts := 0
		call := func(ctx context.Context) error {
			attempts++
			if overGRPC, ok := grpcCalls[method]; ok {
				return overGRPC(ctx, stub)
			}
			return must(strictClient.Do(must(http.NewRequestWithContext(ctx, method, url, nil)))).Body.Close()
		}
		retry := func(ctx context.Context, work func(context.Context) error) error {
			attempts = 0
			return accede.Retry(ctx, func(ctx context.Context) error {
				return cmp.Or(work(ctx), map[int]error{1: errDeadlock}[attempts])
			})
		}
		var conflict error
		err := accede.Transaction(t.Context(), "order", ignoring(func(ctx context.Context) error { return retry(ctx, call) }, &conflict))
		equal(t, fmt.Sprint(method, attempts), fmt.Sprint(method, want))
		if want == 1 {
			rolledBack(t, err, "take effect twice")
			equal(t, errors.Is(conflict, errDeadlock), true)
		}
		retry(t.Context(), func(ctx context.Context) error { return accede.Transaction(ctx, "order", call) })
		equal(t, attempts, want)
		check(t, retry(accede.Local(t.Context()), call))
	}
}

func TestActionThatCallsAnotherIsToldWhy(t *testing.T) {
	inner := newCard(t, cardOptions{})
	outer := newCard(t, cardOptions{run: func(ctx context.Context, _ int) error { return inner.charge(ctx) }})
	contains(t, fmt.Sprint(accede.Transaction(t.Context(), "order", outer.charge)), "handler of another action")
}

func TestRetryDoesNotRepeatASaga(t *testing.T) {
	card := newCard(t, cardOptions{})
	contains(t, fmt.Sprint(accede.Retry(t.Context(), func(ctx context.Context) error {
		return cmp.Or[error](errorOf(accede.RunSaga(ctx, "trip", []accede.Step{card.Step(1)})), errDeadlock)
	})), "take effect twice")
	card.expect("run 1")
}

func TestMistakesInADefinitionAreRefused(t *testing.T) {
	for _, url := range []string{"", "/accede", "orders:80", "grpc://orders", "http://ann:hunter2@orders", "http://orders/?hunter2"} {
		text := fmt.Sprint(errorOf(accede.NewActions(url, secrets...)))
		contains(t, text, "URL")
		equal(t, strings.Contains(text, "hunter2"), false)
	}
	contains(t, fmt.Sprint(errorOf(accede.NewActions(os.Getenv("ACCEDE_TEST_RECEIVER"), ""))), "secret")

	actions, _ := newActions(t)
	define := func(name string, action accede.Action[int, int]) (problem string) {
		defer func() { problem = fmt.Sprint(recover()) }()
		accede.Define(actions, name, action)
		return ""
	}
	valid := echoing[int](nil)
	for _, name := range []string{"", ".a", "a..b", "a/b", "a#b", "a\n", strings.Repeat("a", 101)} {
		contains(t, define(name, valid), "the name is not")
	}
	equal(t, define("a", valid), "<nil>")
	contains(t, define("a", valid), "already defined")
	contains(t, define("b", accede.Action[int, int]{Run: valid.Run}), "both Run and Cancel")
	valid.Timeout = 30
	contains(t, define("b", valid), "30ns")
}
