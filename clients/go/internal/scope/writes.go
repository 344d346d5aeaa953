package scope

import (
	"accede/internal/checks"
)

// WrittenHeader is how a response says whether its request has written.
const WrittenHeader = "x-accede-written"

// NoteWrite records an effect that a repeat of the request would add to. Call the result if it has not happened after all.
// Without an XID, the result is nil.
func (s *Scope) NoteWrite() (retract func()) {
	if !s.HasXID() {
		return nil
	}
	s.writes.Add(1)
	return func() { s.writes.Add(-1) }
}

// HasWritten reports whether such an effect remains.
func (s *Scope) HasWritten() bool { return s.writes.Load() > 0 }

// MayBeRepeated reports whether the request has declared its writes idempotent, and has not asked for a rollback.
func (s *Scope) MayBeRepeated() bool { return s.IsSafeToRepeat.Load() && !s.IsRollBackOnly() }

// IsRepeatHarmless reports whether a finished request is known to have left nothing that a repeat would add to.
// A repeat would also hide a request for a rollback.
func (s *Scope) IsRepeatHarmless() bool {
	// The work comes first, because it notes its writes before it leaves.
	return len(s.entered()) == 0 && (!s.HasWritten() || s.IsSafeToRepeat.Load()) && s.RollBackReason() == ""
}

// Written returns the value of [WrittenHeader] for a success or an error.
func (s *Scope) Written(isError bool) string {
	if s.HasWritten() && !(isError && s.IsSafeToRepeat.Load()) {
		return "1"
	}
	return "0"
}

// NoteCall counts a call as a write while it may be one. The result takes the response's values of [WrittenHeader].
func (s *Scope) NoteCall(mayWrite bool) (answered func(written []string)) {
	retract := func() {}
	if mayWrite {
		retract = s.NoteWrite()
	}
	return func(written []string) {
		if hasValue(written, "1") {
			s.NoteWrite()
		} else if hasValue(written, "0") {
			retract()
		}
	}
}

// checkConflict says why the scope must not end with a success after a conflict, or returns "".
func (s *Scope) checkConflict() string {
	const mistake = "a local transaction met a serialization failure or a deadlock, and was not repeated; " +
		"put it inside Retry, or return its error"
	if s.HasConflict.Load() {
		return checks.IgnoredConflict.Objection(mistake)
	}
	return ""
}

// Failure is how a request has failed.
type Failure struct {
	How string // such as "responded with 503"
	// IsFault is set for a failure of the server, which a transport may retry.
	IsFault bool
}

func (f Failure) Error() string { return f.How }
