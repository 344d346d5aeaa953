package accede

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"accede/internal/scope"
	"accede/internal/testenv"
)

const (
	defaultTimeout  = time.Minute
	maxTimeout      = 24 * time.Hour
	defaultUndoWait = 5 * time.Second
	beginPatience   = 5 * time.Second

	panicked = "the function panicked or its goroutine exited"
)

// Option changes how a transaction begins or ends.
type Option func(*options)

type options struct {
	timeout, undoWait time.Duration
	retries           int
	key               keyOptions
}

func (o options) with(opts []Option) options {
	for _, apply := range opts {
		apply(&o)
	}
	return o
}

// WithTimeout sets how long the transaction may stay undecided before the coordinator rolls it
// back. The default is one minute.
func WithTimeout(timeout time.Duration) Option {
	return func(o *options) { o.timeout = timeout }
}

// WithUndoWait sets how long to wait after a rollback until its writes are undone. Zero does not
// wait. The default is five seconds for [Transaction], and zero for [Client.RollBack].
func WithUndoWait(wait time.Duration) Option {
	return func(o *options) { o.undoWait = wait }
}

var shared struct {
	sync.Mutex
	client *Client
	env    *testenv.Env // for which the client was made
}

// DefaultClient returns the client that [Transaction] uses, which the environment configures.
func DefaultClient() (client *Client, err error) {
	shared.Lock()
	defer shared.Unlock()
	// A failure is not remembered, because a missing token file may still appear.
	if env := testenv.Current.Load(); shared.client == nil || shared.env != env {
		shared.env = env
		shared.client, err = NewClient(Config{})
	}
	return shared.client, err
}

func (c *Client) orDefault() (*Client, error) {
	if c != nil {
		return c, nil
	}
	return DefaultClient()
}

// Transaction calls [Client.Transaction] on the [DefaultClient].
func Transaction(ctx context.Context, name string, work func(context.Context) error, opts ...Option) error {
	client, err := DefaultClient()
	if err != nil {
		return &BeginError{name, err}
	}
	return client.Transaction(ctx, name, work, opts...)
}

// Transaction runs work in a global transaction, and returns nil if that committed. Only calls and
// statements that use the context passed to work are part of it.
//
// If work returns an error or panics, or ctx is canceled, the transaction rolls back and the error
// or panic reaches the caller unchanged. Other failures are a [*BeginError], a [*RolledBackError] or
// an [*OutcomeUnknownError].
//
// It also rolls back after [RollBackOnly], or if work leaves something pending: a local transaction
// that has written or failed, a statement, an inner Transaction, or a call of a strict client. After a write, it
// does so too if work has responded with an error status, or if an older local transaction of the request or job
// has written and is still open, unless there is a key.
//
// If ctx already belongs to a running transaction, work joins it, and whoever began that transaction
// ends it. A failure of work then makes it rollback-only. So it is in a handler whose streaming response
// has been released, where the writes of work are refused.
//
// A goroutine that outlives work, or a request under an XID, waits for the decision before its next statement,
// hooked call or Transaction. After a commit its context is like one from [Local], and otherwise it can only read.
func (c *Client) Transaction(ctx context.Context, name string, work func(context.Context) error, opts ...Option) error {
	chosen := options{timeout: defaultTimeout, undoWait: defaultUndoWait}.with(opts)
	if outer := scope.From(ctx); outer.MustBeJoined() {
		return join(ctx, outer, name, func(ctx context.Context) error { return chosen.key.join(ctx, name, work) })
	}
	if err := scope.Await(ctx); err != nil {
		return &BeginError{name, err}
	}
	key, err := chosen.key.resolve(name)
	if err != nil {
		return &BeginError{name, err}
	}
	return rerun(ctx, chosen.retries, func(end *ending) error { return c.run(ctx, name, work, chosen, key, end) })
}

// run begins and ends one transaction, and fills in end. The key may be nil.
func (c *Client) run(ctx context.Context, name string, work func(context.Context) error, chosen options, key *key, end *ending) (err error) {
	s, err := c.begin(ctx, name, chosen.timeout)
	if err != nil {
		return &BeginError{name, err}
	}
	s.Enclosing = scope.From(ctx).Transaction()
	defer s.PoolUser.Close()
	work = refusingErrorStatus(work)
	var result []byte
	if key != nil {
		if isFresh, err := key.claim(scope.With(ctx, s), c); !isFresh {
			c.abandon(ctx, XID(s.XID), "it did not get its idempotency key")
			return err
		}
		unkeyed := work
		work = func(ctx context.Context) (err error) {
			result, err = key.once(ctx, unkeyed, func() string { return s.Objection(false) })
			return err
		}
	}
	if err := s.PoolUser.Reserve(ctx); err != nil {
		c.abandon(ctx, XID(s.XID), err.Error())
		return &BeginError{name, err}
	}
	owned.Store(s.XID, s)
	defer owned.Delete(s.XID)

	// Without recover, so that a panic keeps its stack and runtime.Goexit is covered too.
	reason, commits := panicked, false
	var objection *RolledBackError
	defer func() {
		s.Finish()
		if !commits {
			end.answer = c.abandon(ctx, XID(s.XID), reason)
		}
		// Before the wait for the undo, and before the hooks, which may begin transactions.
		s.PoolUser.Close()
		if end.answer.outcome() == RolledBack && s.IsRetryable.Load() {
			end.answer.Retryable = true
		}
		if objection != nil {
			objection.Retryable = end.answer.Retryable
		}
		if end.answer.outcome() == RolledBack && !s.MayHoldLocks() {
			end.isUndone = c.awaitUndo(ctx, end.answer, chosen.undoWait)
		}
		s.End()
		s.Hooks.Decide(end.answer.forHooks())
	}()
	if err = runIn(ctx, s, work); err == nil {
		err = ctx.Err()
	}
	if err != nil {
		reason = fmt.Sprint(err)
		return err
	}
	// In AT mode, the coordinator learns of a branch at its local commit. It would commit without a pending one.
	s.Finish()
	// A key lets the caller repeat the request after an older local transaction has failed.
	if reason = s.Objection(false); reason == "" && key == nil && s.HasWritten() {
		if err := scope.CheckOlderWrites(ctx, s.Began); err != nil {
			reason = err.Error()
		}
	}
	if reason != "" {
		objection = &RolledBackError{XID: XID(s.XID), Reason: "REQUESTED", Detail: reason}
		return objection
	}
	commits = true
	// The decision must reach the coordinator even if the caller has gone away.
	end.answer, err = c.commit(context.WithoutCancel(ctx), XID(s.XID), result)
	if s.HasActed.Load() && end.answer.outcome() != RolledBack {
		scope.AttemptOf(ctx).Act()
	} else if s.HasWritten() && end.answer.outcome() != RolledBack {
		scope.AttemptOf(ctx).Commit()
	}
	return err
}

// runIn is looked for by name on the stack; see [observedResponse.noteStatus].
func runIn(ctx context.Context, s *scope.Scope, work func(context.Context) error) error {
	if outer := scope.From(ctx); outer.Is(scope.LocalByDefault) || outer.Is(scope.Job) {
		outer.Shadows.Add(1)
		defer outer.Shadows.Add(-1)
	}
	return work(scope.With(ctx, s))
}

func join(ctx context.Context, outer *scope.Scope, name string, work func(context.Context) error) (err error) {
	// Between two statements, nothing else shows that a goroutine has done only half of this work.
	defer outer.StartInner(name)()
	failure := panicked
	defer func() {
		if failure != "" {
			outer.RollBackOnly(fmt.Sprintf("the inner transaction %q failed: %s", name, oneLine(failure)))
		}
	}()
	if err = work(ctx); err != nil {
		failure = cmp.Or(fmt.Sprint(err), "an error without a text")
	} else {
		failure = ""
	}
	return err
}

func (c *Client) begin(ctx context.Context, name string, timeout time.Duration) (*scope.Scope, error) {
	if err := checkDuration("timeout", timeout); err != nil {
		return nil, err
	}
	deadline := time.Now().Add(timeout)
	// A retry may begin a second transaction. The first one then stays empty and times out.
	request := map[string]any{"name": name, "timeout_ms": timeout.Milliseconds(), "require_proof": true}
	method := methodBegin
	if lock := lockOf(ctx); lock != 0 {
		method, request["lock"] = methodBeginUnderLock, fmt.Sprint(lock)
	}
	answer, err := c.call(ctx, method, request, beginPatience)
	if err != nil {
		return nil, err
	}
	learnProofKey(answer)
	return newScope(scope.Owner, XID(answer.XID), deadline, c), nil
}

func checkDuration(what string, duration time.Duration) error {
	if duration < time.Millisecond || duration > maxTimeout {
		return fmt.Errorf("the %s %v is not between 1ms and 24h", what, duration)
	}
	return nil
}
