// Package hooks keeps functions until a transaction is decided, and then runs them.
package hooks

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"
)

const limit = 10_000

// ErrFull means that too many hooks are waiting.
var ErrFull = fmt.Errorf("%d hooks are already waiting for the outcome of their transactions; "+
	"check that ACCEDE_COORDINATOR names a coordinator that this service can reach", limit)

// The number of hooks in the process that have neither run nor been dropped.
var waiting atomic.Int32

// Decision is what has become of a transaction.
type Decision int

const (
	Undecided Decision = iota
	Commit
	RollBack
	Forgotten // the coordinator does not know the XID
)

// Hook is a function to run after one of the two decisions.
type Hook struct {
	On      Decision
	Context context.Context
	Run     func(context.Context) error
	IsVoid  func() bool // asked after the decision
}

// List holds the hooks of one scope. It collects them until Decide or Watch is called.
type List struct {
	XID      string
	Deadline time.Time // zero if unknown
	Ask      func() (Decision, error)

	mu       sync.Mutex
	hooks    []Hook
	decision Decision
	watched  bool
}

// Add registers a hook, or returns [ErrFull].
func (l *List) Add(hook Hook) error {
	if waiting.Add(1) > limit {
		waiting.Add(-1)
		return ErrFull
	}
	l.update(func() { l.hooks = append(l.hooks, hook) })
	return nil
}

// Decide runs the hooks in the caller's goroutine. If the decision is unknown, it is like Watch.
func (l *List) Decide(decision Decision) {
	l.update(func() { l.decision, l.watched = decision, true })
}

// Watch leaves the hooks to the background, which asks the coordinator for the decision.
func (l *List) Watch() { l.Decide(Undecided) }

func (l *List) update(change func()) {
	l.mu.Lock()
	change()
	var due []Hook
	if l.watched {
		due, l.hooks = l.hooks, nil
	}
	decision := l.decision
	l.mu.Unlock()
	if decision != Undecided {
		settle(l.XID, due, decision)
	} else if len(due) > 0 {
		watch(l, due)
	}
}

// AreWaiting reports whether any hook of the process has yet to run or to finish.
func AreWaiting() bool { return waiting.Load() > 0 }

func settle(xid string, all []Hook, decision Decision) {
	defer waiting.Add(int32(-len(all)))
	for _, hook := range all {
		if hook.On == decision && !hook.IsVoid() {
			hook.Call(xid)
		}
	}
}

// Call runs the hook, and logs its error or panic.
func (h Hook) Call(xid string) {
	defer func() {
		if cause := recover(); cause != nil {
			slog.ErrorContext(h.Context, "accede: a hook panicked", "xid", xid, "panic", cause, "stack", string(debug.Stack()))
		}
	}()
	if err := h.Run(h.Context); err != nil {
		slog.ErrorContext(h.Context, "accede: a hook failed", "xid", xid, "error", err)
	}
}
