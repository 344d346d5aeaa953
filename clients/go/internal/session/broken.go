package session

import (
	"database/sql/driver"
	"errors"
	"io"
	"net"
	"regexp"
	"slices"
)

// Other errors with this SQLSTATE mean that the coordinator knows of the failure.
const rollbackRequired = "40000"

var outage = regexp.MustCompile(`proxy is stopping|refused \((Unreachable|ShuttingDown|UnknownOutcome)\)`)

// followBreak keeps a global transaction from committing without work that a broken connection has lost.
// A proxy that is gone cannot tell the coordinator.
func (st *Statement) followBreak(err error, mayBeSent bool) {
	s := st.session
	if err == nil || s.isDirect || st.kind == rollBack || !st.scope.IsLive() || !s.isBrokenBy(err) {
		return
	}
	mayWrite := slices.ContainsFunc(st.parts, func(k kind) bool { return k.writes() || k == procedure })
	// Any statement may have written in a function.
	commitsWork := st.kind == commit && (s.tx == nil || s.tx.hasWork)
	switch {
	case s.retractWrite != nil, commitsWork, mayWrite && mayBeSent && !s.isSafeToRetry(err):
		st.scope.RollBackOnly("a write may be lost, because the connection to accede proxy broke, or the proxy " +
			"could not complete it; return the error, and check the proxy with `accede status`")
	case mayWrite:
		st.scope.HasConflict.Store(true)
	case slices.Contains(st.parts, begin):
		for _, address := range s.addresses {
			address.NoteFailure(st.scope, err)
		}
	}
}

func (s *Session) isBrokenBy(err error) bool {
	if state := SQLState(err); state != "" {
		return isOutcomeUnknown(err) || (state == rollbackRequired && outage.MatchString(err.Error()))
	}
	// A wrapper may hide the driver's own answer.
	return s.conn.IsBroken() || errors.Is(err, driver.ErrBadConn) || errors.Is(err, io.ErrUnexpectedEOF) ||
		errors.As(err, new(*net.OpError))
}

// isSafeToRetry reports whether the driver knows that it has not sent the statement.
func (s *Session) isSafeToRetry(err error) bool {
	var ofPgx interface{ SafeToRetry() bool }
	if errors.As(err, &ofPgx) {
		return ofPgx.SafeToRetry()
	}
	// lib/pq also returns this if the response is missing.
	_, isPgx := s.conn.Parameter(writtenParameter)
	return errors.Is(err, driver.ErrBadConn) && (isPgx || s.isMySQL)
}
