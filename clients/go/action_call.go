package accede

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"time"

	"accede/internal/exactjson"
	"accede/internal/scope"
)

// Call registers the action in the transaction of ctx, and then calls its Run. An error or a panic of Run
// reaches the caller unchanged, and any other failure is an [*ActionError]. After either, the transaction
// rolls back even if the caller ignores it.
func (d *Defined[I, R]) Call(ctx context.Context, input I) (result R, err error) {
	s := scope.From(ctx)
	if !s.HasXID() {
		return result, &ActionError{d.name, fmt.Errorf("%w; pass the context that Transaction gives to its function, "+
			"and do not call it from the handler of another action", ErrNoTransaction)}
	}
	work, err := s.StartCall(fmt.Sprintf("the action %q", d.name), true)
	if err != nil {
		return result, &ActionError{d.name, scope.ErrFinished}
	}
	// Without recover, so that a panic keeps its stack and runtime.Goexit is covered too.
	returned := false
	defer func() {
		if !returned {
			work.Fail("failed: " + panicked)
		} else if err != nil {
			work.Fail("failed: " + oneLine(fmt.Sprint(err)))
		}
		work.End()
	}()
	scope.AttemptOf(ctx).ActIn(s)
	s.NoteWrite()
	if branch, addErr := d.add(ctx, s, input); addErr != nil {
		err = &ActionError{d.name, addErr}
	} else {
		result, err = branch.run(Local(ctx))
	}
	returned = true
	return result, err
}

// actionBranch is a call that the coordinator has stored.
type actionBranch[I, R any] struct {
	*Defined[I, R]
	client *Client
	scope  *scope.Scope
	number uint32
	input  []byte
	added  time.Time // not later than the start of the coordinator's timeout
}

func (d *Defined[I, R]) add(ctx context.Context, s *scope.Scope, input I) (*actionBranch[I, R], error) {
	encoded, inputErr := encode("input", input, maxInputBytes)
	client, clientErr := cmp.Or(clientOf(s), d.actions.Client).orDefault()
	if err := cmp.Or(inputErr, clientErr, ctx.Err(), scope.CheckEnclosing(ctx, s.Began)); err != nil {
		return nil, err
	}
	base, verifier := d.actions.endpoint()
	url, added := base+"/"+d.name, time.Now()
	// Not canceled: a branch that nobody reports would hold up the rollback until its timeout.
	answer, err := client.call(context.WithoutCancel(ctx), methodAddAction, map[string]any{
		"xid": fmt.Sprint(s.XID), "request": newRequestID(), "name": d.name, "url": url, "input": encoded,
		"confirms": d.handlers.Confirm != nil, "timeout_ms": d.handlers.Timeout.Milliseconds(),
		"signature": strings.Join(verifier.sign("action", "0", []byte(url)), " "),
	}, beginPatience)
	if err != nil {
		return nil, err
	}
	return &actionBranch[I, R]{d, client, s, answer.Branch, encoded, added}, nil
}

// newRequestID returns what lets the coordinator recognize the retries of one request.
func newRequestID() map[string]string {
	return map[string]string{"client": fmt.Sprint(rand.Uint64() | 1), "sequence": "1"}
}

// run calls the handler, and reports its end whatever that is.
func (b *actionBranch[I, R]) run(ctx context.Context) (result R, err error) {
	var known *R
	var encoded []byte // nil unless it has succeeded
	defer func() {
		if endErr := b.end(context.WithoutCancel(ctx), encoded, known); endErr != nil {
			result, err = *new(R), &ActionError{b.name, endErr}
		}
	}()
	var input I
	if err := cmp.Or(ctx.Err(), exactjson.Decode(b.input, &input)); err != nil {
		return result, &ActionError{b.name, err}
	}
	shielded, cancel := shield(ctx, b.added.Add(b.handlers.Timeout))
	defer cancel()
	returned, err := b.handlers.Run(shielded, b.newCall(XID(b.scope.XID), b.number, directionRun), input)
	if err != nil {
		return result, err
	}
	known = &returned
	usable, err := encode("result", returned, maxActionResultBytes)
	if err != nil {
		return result, &ActionError{b.name, err}
	}
	encoded = usable
	return returned, nil
}

// shield returns a context that ends with ctx, but not before the given time. Otherwise a customer who
// disconnects would abort a request that the provider still carries out, and its cancel would overtake it.
func shield(ctx context.Context, until time.Time) (context.Context, context.CancelFunc) {
	shielded, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		sleep(shielded, time.Until(until))
		cancel(context.Cause(ctx))
	})
	return shielded, func() {
		stop()
		cancel(nil)
	}
}

// end reports a result, or nil for a failure. It returns why a result does not count.
func (b *actionBranch[I, R]) end(ctx context.Context, encoded []byte, known *R) error {
	xid, hasFailed := XID(b.scope.XID), encoded == nil
	request := map[string]any{"xid": fmt.Sprint(b.scope.XID), "branch": b.number}
	if hasFailed {
		request["failed"] = true
	} else {
		request["result"] = encoded
	}
	answer, err := b.client.call(ctx, methodEndAction, request, beginPatience)

	mayBeOvertaken := err != nil && time.Since(b.added) >= b.handlers.Timeout
	// Otherwise the report may have arrived, and a caller in another service may commit despite the error.
	cannotCommit := hasFailed || b.scope.Kind == scope.Owner || isUnknownXID(err)
	if answer.CancelAgain || (mayBeOvertaken && cannotCommit) {
		b.cancelAgain(ctx, known)
	} else if mayBeOvertaken {
		slog.ErrorContext(ctx, "accede: an action outlasted its timeout and was not reported, so its cancel may have "+
			"come too early; check its effect", "xid", xid, "action", b.name, "branch", b.number)
	}

	switch {
	case err != nil && hasFailed:
		slog.WarnContext(ctx, "accede: cannot report a failed action, so its cancel waits for its timeout",
			"xid", xid, "action", b.name, "error", err)
	case err != nil:
		return fmt.Errorf("it has run, but its result was not reported, so the transaction rolls back: %w", err)
	case answer.RolledBack && !hasFailed:
		return fmt.Errorf("transaction %s rolled back while it ran, so it is canceled; run `accede tx why %[1]s`", xid)
	}
	return nil
}

// cancel calls the handler with an input of its own, because Run may have changed the first.
func (d *Defined[I, R]) cancel(ctx context.Context, call *Call, encoded []byte, known *R) error {
	return recovering(func() error {
		var input I
		if err := exactjson.Decode(encoded, &input); err != nil {
			return err
		}
		return d.handlers.Cancel(ctx, call, input, known)
	})
}

// cancelAgain undoes what Run has done after the coordinator's cancel had come and gone.
func (b *actionBranch[I, R]) cancelAgain(ctx context.Context, known *R) {
	xid := XID(b.scope.XID)
	if err := b.cancel(ctx, b.newCall(xid, b.number, directionCancel), b.input, known); err != nil {
		slog.ErrorContext(ctx, "accede: cannot cancel an action that outlasted its timeout; undo it by hand",
			"xid", xid, "action", b.name, "branch", b.number, "error", err)
	}
}
