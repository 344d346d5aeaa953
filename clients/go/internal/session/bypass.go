package session

import (
	"context"
	"strconv"
)

// The kinds of server that a connection can reach without the proxy.
const (
	standby  = "standby"
	readOnly = "read-only" // only by default, or for most users
	writable = "writable"  // where even reads are refused

	serverQuery = "SELECT CASE WHEN pg_is_in_recovery() THEN '" + standby + "' " +
		"WHEN current_setting('default_transaction_read_only') = 'on' THEN '" + readOnly + "' ELSE '" + writable + "' END"
	mySQLReadOnlyQuery = "SHOW VARIABLES WHERE Variable_name IN ('read_only', 'transaction_read_only', 'tx_read_only') " +
		"AND Value <> 'OFF'"
)

var errBypass = refusal{Refused, "this connection bypasses accede proxy, so its writes would survive a global rollback; " +
	"connect to the proxy or upgrade the proxy, pass a context from accede.Local, or make the connection read-only if it only reads"}

// CheckPooler refuses a pooler in front of the proxy, which passes the proxy's parameters on, but makes up a cancel key.
func CheckPooler(conn Conn) error {
	if pid, _ := conn.Parameter("accede.pid"); pid == "" || pid == strconv.FormatUint(uint64(conn.PID()), 10) {
		return nil
	}
	return refusal{Refused, "this connection reaches accede proxy through a pooler, whose clients would inherit each " +
		"other's XIDs; connect the service to the proxy, and put the pooler behind it with --behind-pooler"}
}

// FindProxy asks a new connection whether it has reached the proxy, unless the driver has shown the announcement.
func (s *Session) FindProxy(ctx context.Context, isMySQL bool) error {
	s.isMySQL = isMySQL
	if !s.isDirect {
		return nil
	}
	// PostgreSQL itself answers this with NULL. MySQL itself can only answer with an error.
	question := "SELECT current_setting('accede.state', true)"
	if isMySQL {
		question = stateQuestion
	}
	state, err := s.conn.Value(ctx, question)
	s.isDirect = state == ""
	if isMySQL && !s.isDirect {
		// MySQL's protocol has no announcements, and the proxy accepts the setting in any case.
		s.proxyReads = wait
	}
	if isMySQL && SQLState(err) != "" {
		return nil
	}
	return err
}

// mark sets accede.xid in PostgreSQL itself, so that the capture refuses the writes that no hook sees,
// and local ones, which cannot wait for undecided rows there.
func (s *Session) mark(ctx context.Context, setting string) error {
	if !s.isDirect || s.isMySQL {
		return nil
	}
	text := "SET accede.xid = '" + setting + "'"
	if setting == "" {
		text = "RESET accede.xid"
	}
	isOpen := s.mayBeInTransaction()
	if s.marked == setting && (isOpen || !s.mayLoseMark) {
		return nil
	}
	s.marked, s.mayLoseMark = unsure, isOpen
	err := s.conn.Exec(ctx, text)
	if err == nil {
		s.marked = setting
	} else if SQLState(err) == failedTransaction {
		return nil // it cannot write, and its rollback must get through
	}
	return err
}

// isBypassing reports whether the connection serves an XID without the proxy.
func (s *Session) isBypassing() bool { return s.isDirect && isGlobal(s.told) }

// checkBypass fails if the connection may not even read.
func (s *Session) checkBypass(ctx context.Context) (err error) {
	if !s.isBypassing() {
		return nil
	}
	if inRecovery, _ := s.conn.Parameter("in_hot_standby"); s.server == "" || (s.server == standby && inRecovery == "off") {
		if s.server, err = s.askServer(ctx); err != nil {
			return err
		}
	}
	if s.server == writable {
		return errBypass
	}
	return nil
}

// checkRawBypass is checkBypass for statements that no guard sees.
func (s *Session) checkRawBypass(ctx context.Context) error {
	err := s.checkBypass(ctx)
	if err == nil && s.isBypassing() && s.isMySQL {
		return errBypass
	}
	return err
}

func (s *Session) askServer(ctx context.Context) (string, error) {
	if !s.isMySQL {
		return s.conn.Value(ctx, serverQuery)
	}
	switch enabled, err := s.conn.Value(ctx, mySQLReadOnlyQuery); {
	case err != nil:
		return "", err
	case enabled == "":
		return writable, nil
	}
	return readOnly, nil
}
