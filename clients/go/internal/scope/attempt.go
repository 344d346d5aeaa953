package scope

import (
	"context"
	"sync/atomic"
)

// Attempt is one run of the function passed to Retry.
type Attempt struct {
	Began Tick
	// Enclosed is set when a statement fails in a local transaction that is older than the attempt,
	// and that another attempt would therefore not restart.
	Enclosed  atomic.Bool
	HasFailed atomic.Bool
	// HasActed is set by an action or a strict call that may write, whose effect another attempt would add to.
	HasActed atomic.Bool
	// HasCalledLeniently is set by a call that may write, through a lenient client.
	HasCalledLeniently atomic.Bool
	// HasCommitted is set when a write may have committed to a global transaction.
	HasCommitted atomic.Bool
	// HasConflicted is set before HasActed is read, so Retry or a goroutine left over from the attempt sees the other.
	HasConflicted atomic.Bool
	// IsPartial is set when a text fails after one of its writes may have committed.
	IsPartial atomic.Bool

	scope *Scope
	outer *Attempt
}

type attemptKey struct{}

// NewAttempt returns an attempt, and the context to run it with.
func NewAttempt(ctx context.Context) (context.Context, *Attempt) {
	attempt := &Attempt{Began: Now(), scope: From(ctx), outer: AttemptOf(ctx)}
	return context.WithValue(ctx, attemptKey{}, attempt), attempt
}

// AttemptOf returns the innermost attempt of ctx, or nil.
func AttemptOf(ctx context.Context) *Attempt {
	attempt, _ := ctx.Value(attemptKey{}).(*Attempt)
	return attempt
}

// ActIn records an action in the attempt, and in those around it, as far as they run within the scope.
func (a *Attempt) ActIn(s *Scope) {
	s.HasActed.Store(true)
	for ; a != nil; a = a.outer {
		if a.runsIn(s) {
			a.HasActed.Store(true)
			if a.HasConflicted.Load() {
				s.RollBackOnly("a goroutine left over from a failed attempt of Retry called an action or another service, " +
					"which would take effect twice; call that outside Retry")
			}
		}
	}
}

// CallLenientlyIn sets HasCalledLeniently in the same attempts as [Attempt.ActIn].
func (a *Attempt) CallLenientlyIn(s *Scope) {
	for ; a != nil; a = a.outer {
		if a.runsIn(s) {
			a.HasCalledLeniently.Store(true)
		}
	}
}

// CommitIn sets HasCommitted in the same attempts as [Attempt.ActIn].
func (a *Attempt) CommitIn(s *Scope) {
	for ; a != nil && s.HasXID(); a = a.outer {
		if a.runsIn(s) {
			a.HasCommitted.Store(true)
		}
	}
}

// Commit sets HasCommitted in the attempt and all around it, because a whole transaction has ended inside them.
func (a *Attempt) Commit() {
	for ; a != nil; a = a.outer {
		a.HasCommitted.Store(true)
	}
}

func (a *Attempt) runsIn(s *Scope) bool { return a.scope.HasXID() && a.scope.XID == s.XID }

// Act records an action in the attempt and all around it, because the action's own transaction may commit.
func (a *Attempt) Act() {
	for ; a != nil; a = a.outer {
		a.HasActed.Store(true)
	}
}

// MarkPartial sets IsPartial in the attempt and all around it.
func (a *Attempt) MarkPartial() {
	for ; a != nil; a = a.outer {
		a.IsPartial.Store(true)
	}
}

// HasFailedIn reports whether the attempt, or one around it, ran within the scope and has failed. An
// attempt around a whole transaction does not count, because that transaction may have committed.
func (a *Attempt) HasFailedIn(s *Scope) bool {
	return a != nil && ((a.scope == s && a.HasFailed.Load()) || a.outer.HasFailedIn(s))
}
