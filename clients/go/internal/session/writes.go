package session

import (
	"slices"
	"strings"

	"accede/internal/scope"
)

// follow tells the scope what a statement has written. A write counts from the time it runs, until it is known
// not to have committed. Where the driver shows the proxy's announcement, that decides instead of the text.
func (st *Statement) follow(err error) {
	s := st.session
	isUnknown := err != nil && isOutcomeUnknown(err)
	hasFailed := len(st.parts) == 1 && err != nil && !isUnknown
	isEmpty := st.kind == rowWrite && st.hasNoRows && err == nil
	_, isAnnounced := s.conn.Parameter(writtenParameter)
	wasOpen := s.tx != nil || s.begunByHand != 0
	isOpen := wasOpen
	for at, part := range st.parts {
		mayWrite := part.writes() || part == procedure || (part == commit && isUnknown && s.status != Failed)
		if mayWrite && !hasFailed && !isEmpty && s.retractWrite == nil && !s.isDirect && st.guard == nil {
			s.retractWrite = st.scope.PresumeWrite()
		}
		if isOpen = part.leavesOpen(isOpen); !isOpen {
			counts := part != rollBack && !hasFailed && (isUnknown || !isAnnounced)
			// A conflict undoes a whole text, except for the parts before a COMMIT in its middle.
			isUndone := err != nil && (s.status == Failed || (IsConflict(err) && (part != commit || at == len(st.parts)-1)))
			if counts && !isUndone && s.retractWrite != nil {
				st.attempt.CommitIn(st.scope)
				st.scope.NoteWrite()
				st.scope.NoteProgress()
			}
			s.settleWrite(counts)
		}
	}
	if err != nil && len(st.parts) > 1 {
		// The driver does not say how far the text has got.
		isOpen = wasOpen || slices.Contains(st.parts, begin)
	}
	if s.isMySQL && SQLState(err) == deadlock {
		st.followDeadlock(err)
		isOpen = false
	}
	if !isOpen || s.conn.Status() != Unknown {
		s.begunByHand = 0
	} else if slices.Contains(st.parts, begin) {
		s.begunByHand = st.began
	}
	hasCommitted := err == nil && !isOpen && (st.kind == commit || !st.kind.isControl())
	if st.scope.HasXID() && (hasCommitted || IsConflict(err)) {
		st.scope.HasConflict.Store(!hasCommitted)
		if !hasCommitted {
			st.scope.IsRetryable.Store(true)
		}
	}
}

func isOutcomeUnknown(err error) bool {
	state := SQLState(err)
	return state == "" || state == "40003" || strings.HasPrefix(state, "08") || strings.HasPrefix(state, "57P")
}

func (s *Session) settleWrite(counts bool) {
	if s.retractWrite != nil && !counts {
		s.retractWrite()
	}
	s.retractWrite = nil
}

// The proxy changes this parameter at each local commit that adds writes to an XID.
const writtenParameter = "accede.written"

func (s *Session) readAnnouncement() {
	if value, _ := s.conn.Parameter(writtenParameter); value != s.announced {
		s.announced = value
		s.lastServed.NoteWrite()
		s.lastServed.NoteProgress()
		s.lastAttempt.CommitIn(s.lastServed)
	}
}

// turnTo first credits the previous scope with what it has written past the hooks.
func (s *Session) turnTo(next *scope.Scope) {
	s.readAnnouncement()
	if next.HasXID() {
		s.lastServed = next
	}
}

// presumeWrite counts raw access as a write of the scope, which may end before any hook reads the announcement.
// For the previous such scope, the announcement now decides.
func (s *Session) presumeWrite(next *scope.Scope) {
	s.readAnnouncement()
	if s.retractJoin != nil {
		s.retractJoin()
	}
	if !s.isDirect {
		s.retractJoin = next.PresumeWrite()
	}
}
