package session

import (
	"context"
	"slices"
	"time"

	"accede/internal/scope"
)

const (
	// Both conditions, because FOR UPDATE also assigns a transaction id, and preparing a write also
	// takes the lock. In a held session, the first id is that of the global transaction as a whole.
	hasWrittenQuery = "SELECT 1 FROM pg_catalog.pg_locks WHERE pid = pg_backend_pid() " +
		"HAVING bool_or(mode = 'RowExclusiveLock') AND count(*) FILTER (WHERE locktype = 'transactionid') > " +
		"CASE current_setting('accede.held', true) WHEN 'on' THEN 1 ELSE 0 END"
	// GloballyRolledBack is the proxy's SQLSTATE once a global transaction has rolled back.
	GloballyRolledBack = "40000"

	patience = 10 * time.Second

	inFlight   = "a statement was still running; wait for each goroutine, and close the rows of each query"
	remedy     = "; begin and commit it inside the handler, or the function passed to Transaction"
	stillOpen  = "a local transaction that had written was still open" + remedy
	failedOpen = "a local transaction that had failed was still open" + remedy
	rolledBack = "a local transaction was rolled back after the response was written; " +
		"commit it, or roll it back before you respond"
)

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
	if written, err := s.hasWritten(); err != nil {
		return failedOpen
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
	return written || (err != nil && (s.tx != nil || SQLState(err) != GloballyRolledBack))
}

func (s *Session) hasWritten() (bool, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if s.IsMySQL() {
		return s.refusesChange(ctx)
	}
	return s.conn.FindsRow(ctx, hasWrittenQuery)
}
