// Package hooks keeps functions until a transaction is decided, and then runs them. Work that outlives
// its scope waits for the same decision.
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
	Unknown // the coordinator does not know the XID, or has not said in time
)

// Answer is the result of asking for a decision.
type Answer struct {
	Decision  Decision
	IsUndoing bool  // whether a rollback has yet to restore its rows
	Err       error // why there is no decision, unless the transaction is still running
	IsRefusal bool  // whether the coordinator has rejected the question
}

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
	Ask      func() Answer

	mu       sync.Mutex
	hooks    []Hook
	decision Decision
	watched  bool
	wait     wait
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
		watch(l, func(w *watchers) { w.hooks = append(w.hooks, due...) })
	}
}

// CallAside runs the hooks of a local commit in order. They may need its connection, which is not free yet,
// so the commit waits for them only briefly.
func CallAside(all []Hook) {
	if len(all) == 0 {
		return
	}
	waiting.Add(int32(len(all)))
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer waiting.Add(int32(-len(all)))
		for _, hook := range all {
			hook.Call("")
		}
	}()
	select {
	case <-done:
	case <-time.After(time.Second):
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
