package session

import (
	"context"

	"accede/internal/scope"
)

// Without the capture, the proxy keeps accede.xid from the server, so a server that knows the value
// got it directly. The capture refuses such a connection's writes by itself.
const bypassQuery = "SELECT 1 WHERE current_setting('accede.xid', true) = '" + scope.SettingLocal + "' " +
	"AND to_regnamespace('accede_capture') IS NULL " +
	"AND NOT pg_is_in_recovery() AND current_setting('default_transaction_read_only') = 'off'"

const bypassText = "this connection bypasses accede proxy, so its writes would survive a global rollback; connect to the proxy, "

var (
	errBypass = refusal{Refused, bypassText + "or set default_transaction_read_only if the connection only reads"}
	errDirect = refusal{Refused, bypassText + "or write with a context from accede.Local"}
)

// requireProxy fails if nothing would keep the connection's writes in a global transaction. It asks
// once, and without an XID, under which the question could wait for another connection.
func (s *Session) requireProxy(ctx context.Context) error {
	if !s.isVerified && s.canBeAsked() {
		if err := s.tell(ctx, scope.SettingLocal); err != nil {
			return err
		}
		bypasses, err := s.conn.FindsRow(ctx, bypassQuery)
		if err != nil {
			return &TellError{err}
		}
		s.isVerified, s.bypasses = true, bypasses
	}
	if s.bypasses {
		return errBypass
	}
	return nil
}

// canBeAsked is false wherever a local transaction may be open. The question would take its snapshot,
// and the proxy refuses another value of accede.xid once it has written.
func (s *Session) canBeAsked() bool {
	status := s.conn.Status()
	return s.tx == nil && (status == Idle || (status == Unknown && !s.mayHaveBegun))
}
