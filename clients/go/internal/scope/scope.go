// Package scope holds what all goroutines of one transaction or request share.
package scope

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"accede/internal/gate"
	"accede/internal/hooks"
	"accede/internal/process"
)

// The values of accede.xid besides an XID and the empty string.
const (
	SettingLocal  = "local"
	SettingClosed = "closed"
)

// Kind says how a scope came about.
type Kind int

const (
	Owner          Kind = iota // this process began the transaction, and ends it
	Request                    // a caller sent the XID, and gets a response
	Named                      // the application named the XID, so the scope has no end
	LocalByDefault             // a request without an XID, whose writes are local
	Job                        // the application has asked for local writes, where there was no scope
	Local                      // the application has asked for local writes
	Suspended                  // the application has left its transaction, without asking for those
	Unmarked                   // a request without an XID, whose writes are not local
)

// Scope is a stretch of code in one transaction, or in none. Once it is finished, no new work can
// enter it, so a check of the work that it has is final. A nil *Scope is a context that never had
// one, or has lost it.
type Scope struct {
	Kind     Kind
	XID      uint64
	Name     string // of a request, without secrets
	CallID   string // of a request, or empty
	Permit   Permit // nil unless the request runs without one until it writes
	Began    Tick
	Deadline time.Time // zero if unknown
	Hooks    *hooks.List
	PoolUser *gate.User
	Client   any // the *accede.Client, which this package cannot import

	Enclosing *Scope // the transaction that its code has stepped out of, or nil
	IsSafe    bool   // whether a request of the kind LocalByDefault has a method such as GET
	IsLost    bool   // see HasLostXID

	// Closed when the server has finished with the request. It is nil unless that is the server of net/http.
	Responded <-chan struct{}
	// The transactions that a job, or a request of the kind LocalByDefault, is running.
	Shadows atomic.Int32
	// Whether the handler of a request is running. It outlasts the scope if its response streams.
	IsServing atomic.Bool
	// Whether the handler of a request has declared its writes idempotent.
	IsSafeToRepeat atomic.Bool
	// Whether the handler of a request has panicked beneath a recovery of Gin.
	HasPanicked atomic.Bool
	// Whether an action, a saga or a service that may write has been called in it.
	HasActed atomic.Bool
	// Whether no local transaction has committed since one met a conflict, or a write found its connection broken.
	HasConflict atomic.Bool
	// Whether it or a service that it called has met a conflict, and it has not got past that. Unlike HasConflict,
	// this is no reason for a rollback, so it outlasts an error handler's reads.
	IsRetryable atomic.Bool
	writes      atomic.Int64 // see NoteWrite
	callIDs     sync.Map     // of its calls that are in flight

	successor atomic.Pointer[Scope] // replaces it once its late work has learned of the commit
	hasWarned atomic.Bool
	isRefused atomic.Bool

	mu       sync.Mutex
	finished bool
	ended    bool
	reason   string // why it is rollback-only
	work     map[Work]struct{}
	promised Tick
	stored   Tick // when a joined transaction last stored the result of its key
	lost     map[*Attempt]string

	unreached []any // see NoteUnreached
}

// Work is something that may still change the database on behalf of a scope.
type Work interface {
	// Pending says what is unfinished and what to do about it, or returns "". While a response
	// streams, the rows of a query may stay open.
	Pending(s *Scope, streaming bool) string
	// MayHoldLocks reports whether a local transaction is open, which could block an undo.
	MayHoldLocks() bool
}

type key struct{}

// From returns the scope of ctx, which may be nil.
func From(ctx context.Context) *Scope {
	s := Original(ctx)
	if s == nil {
		return nil
	}
	return cmp.Or(s.successor.Load(), s)
}

// Original is like [From], but returns the finished scope even after [Await] has learned of its commit.
func Original(ctx context.Context) *Scope {
	s, _ := ctx.Value(key{}).(*Scope)
	return s
}

// PoolUserOf returns nil unless a checkout with ctx must pass the pool gate.
func PoolUserOf(ctx context.Context) *gate.User {
	if s := From(ctx); s.IsLive() {
		return s.PoolUser
	}
	return nil
}

// With returns a context in the given scope.
func With(ctx context.Context, s *Scope) context.Context {
	if LocalsOf(ctx) == nil {
		ctx = context.WithValue(ctx, localsKey{}, new(Locals))
	}
	return context.WithValue(ctx, key{}, s)
}

// StepOut returns a context without an XID, for code inside the given scope.
func StepOut(ctx context.Context, kind Kind, outer *Scope) context.Context {
	return With(ctx, &Scope{Kind: kind, Enclosing: outer.Transaction()})
}

// Transaction returns the one that the scope's code is inside of, even if it has stepped out.
func (s *Scope) Transaction() *Scope {
	if s == nil || s.HasXID() {
		return s
	}
	return s.Enclosing
}

// Is reports whether there is a scope, and it is of this kind.
func (s *Scope) Is(kind Kind) bool { return s != nil && s.Kind == kind }

// HasXID reports whether the scope belongs to a transaction, even if it is finished.
func (s *Scope) HasXID() bool { return s != nil && s.XID != 0 }

// IsLocal reports whether the scope is for writes outside any global transaction.
func (s *Scope) IsLocal() bool { return s.Is(Local) || s.Is(LocalByDefault) || s.Is(Job) }

// NeedsNoMark reports whether the scope's work is ordinary only because the process has no XID to lose.
func (s *Scope) NeedsNoMark() bool { return (s == nil || s.Is(Suspended)) && !process.NeedsMarks() }

// MayHaveLostXID reports whether a strict client must send the [LostHeader].
func (s *Scope) MayHaveLostXID() bool {
	return s.Is(Unmarked) || s.IsShadowed() || (s == nil && process.NeedsMarks())
}

// MustNotWait reports whether a local scope's reads skip the wait for undecided writers. Inside a
// transaction, they would wait for their own XID.
func (s *Scope) MustNotWait() bool {
	return s.IsLocal() && ((s.IsSafe && s.IsServing.Load()) || s.Enclosing.MustBeJoined())
}

// IsShadowed reports whether the scope is a request or job that is running a transaction. Work with its
// own context has then most likely lost the transaction's, and must not become permanent in silence.
func (s *Scope) IsShadowed() bool { return s != nil && s.Shadows.Load() > 0 }

// UnlessLost returns nil for a scope that is shadowed.
func (s *Scope) UnlessLost() *Scope {
	if s.IsShadowed() {
		return nil
	}
	return s
}

// IsLive reports whether the scope has an XID and is not finished.
func (s *Scope) IsLive() bool {
	if !s.HasXID() {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.finished
}

// MustBeJoined reports whether a caller still waits for the scope's work. A new transaction would
// survive that caller's rollback.
func (s *Scope) MustBeJoined() bool { return s.IsLive() || (s.HasXID() && s.IsServing.Load()) }

// Hex returns the XID as 16 hex digits.
func (s *Scope) Hex() string { return fmt.Sprintf("%016x", s.XID) }

// Setting returns the value of accede.xid for the scope's statements.
func (s *Scope) Setting() string {
	switch {
	case s.IsLive():
		return s.Hex()
	case s.HasXID():
		return SettingClosed
	case s.IsLocal():
		return SettingLocal
	}
	return ""
}

// Enter adds work to a live scope, and reports whether it did.
func (s *Scope) Enter(w Work) bool {
	if !s.HasXID() {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.finished {
		return false
	}
	if s.work == nil {
		s.work = map[Work]struct{}{}
	}
	s.work[w] = struct{}{}
	return true
}

// Leave removes work that has entered.
func (s *Scope) Leave(w Work) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.work, w)
}

// RollBackOnly keeps the first reason why the transaction must not commit.
func (s *Scope) RollBackOnly(reason string) {
	s.mu.Lock()
	if s.reason == "" {
		s.reason = reason
	}
	finished := s.finished
	s.mu.Unlock()
	if finished {
		slog.Error("accede: a rollback was requested after the transaction ended or the response was sent",
			"xid", s.Hex(), "reason", reason)
	} else if s.Kind == Named {
		slog.Error("accede: a rollback was requested under WithXID, where no response can tell the caller; "+
			"use Middleware.Serve", "xid", s.Hex(), "reason", reason)
	}
}

// IsRollBackOnly reports whether a rollback was requested.
func (s *Scope) IsRollBackOnly() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.reason != ""
}

// Finish keeps new work out of the scope. A request then leaves the pool gates; an owner does after its decision.
func (s *Scope) Finish() {
	if s.Kind == Request {
		defer s.PoolUser.Close()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.finished = true
}

// End records that the owner or the middleware of a finished scope has no more questions for its work.
func (s *Scope) End() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = true
}

// HasEnded reports whether the scope's work no longer matters to it. The transaction may be decided.
func (s *Scope) HasEnded() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ended
}

// Objection says why a finished scope must not report success, or returns "".
func (s *Scope) Objection(streaming bool) string {
	if reason := s.RollBackReason(); reason != "" {
		return reason
	}
	// Work may have failed and left in the meantime.
	if reason := cmp.Or(s.Pending(streaming), s.RollBackReason()); reason != "" {
		return reason
	}
	return s.checkConflict()
}

// Pending says which work of the scope is unfinished, or returns "".
func (s *Scope) Pending(streaming bool) string {
	for _, w := range s.entered() {
		if pending := w.Pending(s, streaming); pending != "" {
			return pending
		}
	}
	return ""
}

// MayHoldLocks reports whether a local transaction of the scope could block an undo.
func (s *Scope) MayHoldLocks() bool {
	return slices.ContainsFunc(s.entered(), Work.MayHoldLocks)
}

func (s *Scope) entered() []Work {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.work))
}

// RollBackReason says why a rollback was requested or which promised work was lost, or returns "".
func (s *Scope) RollBackReason() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.reason == "" {
		for _, loss := range s.lost {
			return loss
		}
	}
	return s.reason
}
