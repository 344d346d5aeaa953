package session

import (
	"context"
	"log/slog"

	"accede/internal/scope"
)

const readOnlyTransaction = "25006"

var errWroteBefore = refusal{readOnlyTransaction,
	"refused a write, because its local transaction had written before the global one began" + remedy}

// cannotJoin reports whether the local transaction has written outside any global one, so that the
// proxy would refuse the target: an XID, or none in place of a shadowed request. It may still read there.
func (s *Session) cannotJoin(target *scope.Scope) bool {
	leavesLocal := s.told == scope.SettingLocal && (target == nil || target.HasXID())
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

// forbidWrites lasts until allowWrites, because the end of a savepoint restores the access mode.
func (st *Statement) forbidWrites(ctx context.Context) error {
	s := st.session
	if err := check(ctx, s, s.told); err != nil {
		return err
	}
	if s.IsMySQL() {
		st.writeError = errWroteBefore
		return nil
	}
	st.isReadOnly = true
	if err := s.conn.Exec(ctx, "SAVEPOINT accede_read"); err != nil {
		return err
	}
	return s.conn.Exec(ctx, "SET LOCAL transaction_read_only = on")
}

func (st *Statement) allowWrites(result error) {
	if SQLState(result) == readOnlyTransaction {
		slog.Error("accede: " + errWroteBefore.text)
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	// If this fails, the local transaction has failed, which its next statement reports.
	_ = st.session.conn.Exec(ctx, "RELEASE SAVEPOINT accede_read")
}
