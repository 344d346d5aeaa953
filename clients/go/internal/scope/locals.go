package scope

import (
	"context"
	"errors"
	"sync"

	"accede/internal/hooks"
)

// Locals has the open local transactions of one request, whichever scopes they began in. Outside the
// middleware, it has those below the context's first scope, such as a job.
type Locals struct {
	open        sync.Map // from the Tick of each begin to its LocalTransaction
	isOfRequest bool
}

// LocalTransaction is an open one. Any goroutine may call its methods.
type LocalTransaction interface {
	// HasOrdinaryWrites reports whether it began in a request or job, outside Local, and has written.
	// It may ask the database.
	HasOrdinaryWrites() bool
	// Follow ties the follower to the work so far, and returns true, if the calling goroutine has written
	// in it under the scope's XID. In doubt, the work counts as committed.
	Follow(s *Scope, f Follower) bool
}

// Follower is a commit hook that shares the fate of a local transaction's work.
type Follower struct {
	Hook *hooks.Hook // runs at the local commit; nil if it waits for the global one
	Drop func()      // called if the work rolls back
}

type localsKey struct{}

// WithLocals returns the context of a request, which keeps track of its own local transactions.
func WithLocals(ctx context.Context) context.Context {
	if locals := LocalsOf(ctx); locals != nil && locals.isOfRequest {
		return ctx
	}
	return context.WithValue(ctx, localsKey{}, &Locals{isOfRequest: true})
}

// LocalsOf returns nil for a context that has never had a scope.
func LocalsOf(ctx context.Context) *Locals {
	locals, _ := ctx.Value(localsKey{}).(*Locals)
	return locals
}

// Add records the local transaction that began at the given tick.
func (l *Locals) Add(began Tick, local LocalTransaction) {
	if l != nil {
		l.open.Store(began, local)
	}
}

// Remove records its end.
func (l *Locals) Remove(began Tick) {
	if l != nil {
		l.open.Delete(began)
	}
}

func (l *Locals) olderThan(tick Tick) (older []LocalTransaction) {
	if l == nil {
		return nil
	}
	for began, local := range l.open.Range {
		if began.(Tick) < tick {
			older = append(older, local.(LocalTransaction))
		}
	}
	return older
}

// FollowLocal is [LocalTransaction.Follow] for the only one of ctx. It returns false if there are none or several.
func FollowLocal(ctx context.Context, f Follower) bool {
	open := LocalsOf(ctx).olderThan(Forever)
	return len(open) == 1 && open[0].Follow(From(ctx), f)
}

// CheckEnclosing comes before an action or a saga, in a global transaction that began at the given tick.
func CheckEnclosing(ctx context.Context, global Tick) error {
	if locals := LocalsOf(ctx); len(locals.olderThan(global)) > 0 && locals.isOfRequest {
		return errors.New("an action or a saga was called while a local transaction that is older than the " +
			"global one was open, which could still fail after the global commit; begin it inside Transaction, or end it first")
	}
	return nil
}

// CheckOlderWrites comes before the commit of a global transaction that began at the given tick, and may have written.
func CheckOlderWrites(ctx context.Context, global Tick) error {
	for _, local := range LocalsOf(ctx).olderThan(global) {
		if local.HasOrdinaryWrites() {
			return errors.New("a local transaction that is older than the global one has written and is still open, so it " +
				"could fail after the global commit; begin it inside Transaction, pass WithKey, or claim a job under Local")
		}
	}
	return nil
}
