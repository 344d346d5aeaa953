package scope

import (
	"context"
	"errors"
	"sync"
)

// Locals has the open local transactions of one request, whichever scopes they began in. It is nil
// outside the middleware, where a context may be shared by unrelated work.
type Locals struct{ began sync.Map }

type localsKey struct{}

// WithLocals returns a context that keeps track of its local transactions.
func WithLocals(ctx context.Context) context.Context {
	if LocalsOf(ctx) != nil {
		return ctx
	}
	return context.WithValue(ctx, localsKey{}, new(Locals))
}

// LocalsOf may return nil.
func LocalsOf(ctx context.Context) *Locals {
	locals, _ := ctx.Value(localsKey{}).(*Locals)
	return locals
}

// Add records the local transaction that began at the given tick.
func (l *Locals) Add(began Tick) {
	if l != nil {
		l.began.Store(began, nil)
	}
}

// Remove records its end.
func (l *Locals) Remove(began Tick) {
	if l != nil {
		l.began.Delete(began)
	}
}

// CheckEnclosing comes before an action or a saga, in a global transaction that began at the given tick.
func CheckEnclosing(ctx context.Context, global Tick) error {
	locals := LocalsOf(ctx)
	if locals == nil {
		return nil
	}
	for began := range locals.began.Range {
		if began.(Tick) < global {
			return errors.New("an action or a saga was called while a local transaction that is older than the " +
				"global one was open, which could still fail after the global commit; begin it inside Transaction, or end it first")
		}
	}
	return nil
}
