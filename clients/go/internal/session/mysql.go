package session

import (
	"context"
	"fmt"
)

const deadlock = "40001"

// IsMySQL reports whether the server is MySQL or MariaDB.
func (s *Session) IsMySQL() bool { return s.isMySQL }

// Failure returns the deadlock that has rolled back the open local transaction, or nil. MySQL would
// commit each later statement on its own, which the proxy prevents only under an XID.
func (s *Session) Failure() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failure()
}

func (s *Session) failure() error {
	if s.tx == nil || s.tx.deadlock == nil {
		return nil
	}
	return fmt.Errorf("the local transaction was rolled back, so repeat all of it: %w", s.tx.deadlock)
}

// followDeadlock records that MySQL has rolled back the whole local transaction.
func (st *Statement) followDeadlock(err error) {
	s := st.session
	s.settleWrite(false)
	if s.tx != nil {
		s.tx.deadlock = err
	} else if isGlobal(s.told) {
		s.mayBeAborted = true
	}
	// Under an XID, the proxy reports no conflict once a part of a text has committed.
	if st.attempt != nil && !isGlobal(s.told) && commitsMidway(st.parts, s.tx != nil || s.begunByHand > st.attempt.Began) {
		st.attempt.MarkPartial()
	}
}

// commitsMidway reports whether a text commits one of its writes before its last statement.
func commitsMidway(parts []kind, isOpen bool) bool {
	hasWritten := false
	for _, part := range parts[:max(0, len(parts)-1)] {
		hasWritten = part.writes() || part == procedure || (hasWritten && part != rollBack)
		if isOpen = part.leavesOpen(isOpen); hasWritten && (part == begin || !isOpen) {
			return true
		}
	}
	return false
}

// endAborted ends a local transaction that was begun without database/sql and lost to a deadlock. The
// proxy would otherwise refuse the connection's next user under the same XID.
func (s *Session) endAborted() {
	if !s.mayBeAborted {
		return
	}
	s.mayBeAborted = false
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	// This fails only if the connection is broken, which the driver reports to the pool.
	_ = s.conn.Exec(ctx, "ROLLBACK")
}
