package scope

// WrittenHeader is how a response says whether its request has written.
const WrittenHeader = "x-accede-written"

// RetryableHeader marks a response after a conflict, so that the caller's retries apply if it rolls back.
const RetryableHeader = "x-accede-retryable"

// NoteProgress records a retry or a write, after which an earlier conflict no longer explains a failure.
func (s *Scope) NoteProgress() {
	if s.HasXID() && s.IsRetryable.Load() && !s.IsRollBackOnly() {
		s.IsRetryable.Store(false)
	}
}

// NoteWrite records an effect that a repeat of the request would add to.
func (s *Scope) NoteWrite() {
	if s.PresumeWrite() != nil && s.Permit != nil {
		s.Permit.Ask()
	}
}

// PresumeWrite records what may become such an effect. Call the result if it has not happened after all.
// Without an XID, the result is nil.
func (s *Scope) PresumeWrite() (retract func()) {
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

// Report sets the headers or trailers that say what became of a request, for a success or an error.
func (s *Scope) Report(isError bool, set func(name, value string)) {
	written := "0"
	if s.HasWritten() && !(isError && s.IsSafeToRepeat.Load()) {
		written = "1"
	}
	set(WrittenHeader, written)
	if s.IsRetryable.Load() {
		set(RetryableHeader, "1")
	}
}

// NoteCall counts a call as a write while it may be one. The result reads what [Scope.Report] has set.
func (s *Scope) NoteCall(mayWrite bool) (answered func(values func(name string) []string)) {
	retract := func() {}
	if mayWrite {
		retract = s.PresumeWrite()
		s.NoteProgress()
	}
	return func(values func(name string) []string) {
		if hasValue(values(RetryableHeader), "1") {
			s.IsRetryable.Store(true)
		}
		if written := values(WrittenHeader); hasValue(written, "1") {
			s.NoteWrite()
		} else if hasValue(written, "0") {
			retract()
		}
	}
}

// checkConflict says why the scope must not end with a success after a conflict or a failure to connect, or returns "".
func (s *Scope) checkConflict() string {
	if s.HasConflict.Load() {
		return "a local transaction met a serialization failure, a deadlock or a broken connection, and was not repeated; " +
			"return its error, or after a conflict use Retry"
	}
	if len(s.Unreached()) > 0 {
		return "the service could not connect to accede proxy or begin a local transaction there, and did not repeat that " +
			"work; return the error, and check the proxy with `accede status`, or use Local for a database that is optional"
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
