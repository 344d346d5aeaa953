package session

import (
	"context"
	"errors"
	"slices"
	"time"

	"accede/internal/scope"
)

const (
	stateQuestion = "SHOW accede.state"

	patience = 10 * time.Second

	inFlight   = "a statement was still running; wait for each goroutine, and close the rows of each query"
	remedy     = "; begin and commit it inside the handler, or the function passed to Transaction"
	stillOpen  = "a local transaction that had written was still open" + remedy
	failedOpen = "a local transaction that had failed was still open" + remedy
	rolledBack = "a local transaction was rolled back after the response was written; commit it before you respond"
)

var errFailedOpen = errors.New(failedOpen)

var errWroteBefore = refusal{readOnlyTransaction,
	"refused a write, because its local transaction had written before the global one began" + remedy}

// Pending implements [scope.Work].
func (s *Session) Pending(of *scope.Scope, streaming bool) string {
	if !s.lockAfterChore() {
		return inFlight
	}
	defer s.unlockAfterChore()
	switch {
	case !slices.Contains(s.entered, of):
		return ""
	case len(s.running) > 0:
		if streaming && s.tx == nil && len(s.running) == 1 && s.running[0].mayBeRead {
			return ""
		}
		return inFlight
	case s.conn.IsClosed():
		if s.tx != nil {
			s.discard(of, s.tx.began, s.tx.attempt)
		}
		return ""
	case s.status == Failed:
		return failedOpen
	}
	if written, err := s.hasWritten(); errors.Is(err, errFailedOpen) || s.failure() != nil {
		return failedOpen
	} else if err != nil {
		return "accede proxy did not say whether a local transaction was still open: " + err.Error() +
			"; check that the proxy is running"
	} else if written {
		return stillOpen
	}
	return ""
}

// MayHoldLocks implements [scope.Work].
func (s *Session) MayHoldLocks() bool {
	if !s.lockAfterChore() {
		return true
	}
	defer s.unlockAfterChore()
	if s.tx == nil && s.status == Unknown && len(s.running) == 0 {
		return s.mayHaveWritten()
	}
	return s.tx != nil
}

func (s *Session) lockAfterChore() bool {
	select {
	case s.chore <- struct{}{}:
		s.mu.Lock()
		return true
	case <-time.After(patience):
		return false
	}
}

func (s *Session) unlockAfterChore() {
	s.mu.Unlock()
	<-s.chore
}

// discard is called before a local transaction rolls back. If a response has vouched for its writes,
// the scope has lost them.
func (s *Session) discard(of *scope.Scope, began scope.Tick, attempt *scope.Attempt) {
	mayHaveWork := s.status == Unknown
	if s.tx != nil {
		mayHaveWork = !s.tx.isDiscarded && (s.tx.hasWork || s.status != Failed)
		s.tx.isDiscarded = true
	}
	if !mayHaveWork || !of.HasPromised(began) {
		return
	}
	if len(s.running) == 0 && !s.conn.IsClosed() {
		if written, err := s.hasWritten(); err == nil && !written {
			return
		}
	}
	of.LoseSince(began, attempt, rolledBack)
}

func (s *Session) mayHaveWritten() bool {
	switch {
	case s.tx == nil && s.status != Unknown:
		return false
	case len(s.running) > 0:
		return true
	}
	written, err := s.hasWritten()
	return written || err != nil
}

// hasWritten asks the proxy about the open local transaction. Without the proxy, no write is under an XID.
func (s *Session) hasWritten() (bool, error) {
	if err := s.failure(); err != nil || s.isDirect {
		return false, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	state, err := s.conn.Value(ctx, stateQuestion)
	if state == "failed" {
		err = errFailedOpen
	}
	return state == "written", err
}

// cannotJoin reports whether the local transaction has written outside any global one, so that the
// proxy would refuse the target: an XID, or none in place of local. It may still read there.
func (s *Session) cannotJoin(target *scope.Scope) bool {
	leavesLocal := s.told == scope.SettingLocal && s.settingFor(target) != scope.SettingLocal
	leavesNone := s.told == "" && target.HasXID()
	if s.tx == nil || !(leavesLocal || leavesNone) {
		return false
	}
	if !s.tx.wroteOutside && s.tx.hasWork && len(s.running) == 0 {
		// After an error, the proxy decides.
		s.tx.wroteOutside, _ = s.hasWritten()
	}
	return s.tx.wroteOutside
}
