package scope

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"accede/internal/hooks"
)

const (
	longWait = 5 * time.Second
	// How long outer middleware may take to let a response leave.
	responseGrace = 500 * time.Millisecond
)

var longWaitWarning sync.Once

// IsOver reports whether the scope's handler or function has returned, so that its context is that of late work.
func (s *Scope) IsOver() bool { return s.HasXID() && !s.MustBeJoined() }

// Await makes late work wait for the outcome of its transaction. After a commit, [From] returns a local
// scope. It only fails if ctx ends.
func Await(ctx context.Context) error {
	s := Known(ctx)
	if !s.IsOver() || s.Hooks.Outcome().Decision != hooks.Undecided {
		return nil
	}
	if isResponding, err := s.isResponding(ctx); isResponding || err != nil {
		return err
	}
	warning := time.AfterFunc(longWait, func() {
		longWaitWarning.Do(func() {
			slog.Warn("accede: a goroutine that outlived its request or function is waiting for the decision of transaction " +
				s.Hex() + "; the transaction must not wait for that goroutine, so use Local for work that it awaits")
		})
	})
	defer warning.Stop()
	select {
	case <-s.Hooks.Await():
		Known(ctx)
		return nil
	case <-ctx.Done():
		return fmt.Errorf("stopped waiting for the decision of transaction %s: %w", s.Hex(), ctx.Err())
	}
}

// isResponding reports whether the caller of a request still waits for its response, and so cannot decide.
// Echo passes the handler's context back to outer middleware, which must therefore not wait.
func (s *Scope) isResponding(ctx context.Context) (bool, error) {
	if s.Responded == nil || s.Responded == ctx.Done() {
		return s.Responded != nil, nil
	}
	select {
	case <-s.Responded:
		return false, nil
	case <-time.After(responseGrace):
		return true, nil
	case <-ctx.Done():
		return false, ctx.Err()
	}
}

// Known is [From] for work that cannot wait. It takes a commit into account if the process knows of it.
func Known(ctx context.Context) *Scope {
	if s := From(ctx); s.IsOver() && s.Hooks.Outcome().Decision == hooks.Commit {
		s.successor.CompareAndSwap(nil, &Scope{Kind: Local, Enclosing: s.Enclosing})
	}
	return From(ctx)
}

// WarnOfRefusal logs the first refusal of late work, whose errors often reach nobody.
func (s *Scope) WarnOfRefusal(attempt string) {
	if !s.IsOver() || s.hasWarned.Swap(true) {
		return
	}
	cause := "it could not wait for the decision, as inside a local transaction that was already open"
	switch outcome := s.Hooks.Outcome(); outcome.Decision {
	case hooks.RollBack:
		cause = "that transaction rolled back"
	case hooks.Unknown:
		cause = "the outcome of that transaction could not be learned: " + outcome.Err.Error()
	}
	slog.Warn(fmt.Sprintf("accede: a goroutine that outlived transaction %s tried %s, which was refused because %s",
		s.Hex(), attempt, cause))
}
