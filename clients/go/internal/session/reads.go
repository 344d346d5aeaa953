package session

import (
	"context"

	"accede/internal/scope"
)

// A proxy with --reads wait announces this parameter, and each SET accede.xid turns it back to wait.
const (
	readsParameter = "accede.reads"
	wait, noWait   = "wait", "nowait"
)

// tellReads tells such a proxy whether the target's reads wait for undecided writers.
func (s *Session) tellReads(ctx context.Context, target *scope.Scope) error {
	reads := wait
	if target.MustNotWait() {
		reads = noWait
	}
	if s.proxyReads != wait || s.toldReads == reads {
		return nil
	}
	s.toldReads = unsure
	if err := s.conn.Exec(ctx, "SET "+readsParameter+" = '"+reads+"'"); err != nil {
		return &TellError{err}
	}
	s.toldReads = reads
	return nil
}

// findReads asks for the announcement that a driver has hidden, when it first matters.
func (st *Statement) findReads(ctx context.Context) error {
	s := st.session
	if s.proxyReads != unsure || s.isDirect || s.isMySQL || !st.scope.MustNotWait() {
		return nil
	}
	// The question would take a snapshot before SET TRANSACTION, or fail before ROLLBACK.
	if s.mayBeInTransaction() && (len(st.parts) == 0 || st.parts[0].isControl()) {
		return nil
	}
	answer, err := s.conn.Value(ctx, "SELECT current_setting('"+readsParameter+"', true)")
	if err != nil {
		return &TellError{err}
	}
	s.proxyReads = answer
	return s.tellReads(ctx, st.scope)
}
