package accede

import "fmt"

// BeginError means that no transaction was begun, and the function was not called.
type BeginError struct {
	Name string // the name of the transaction
	Err  error  // the cause
}

func (e *BeginError) Error() string {
	return fmt.Sprintf("cannot begin transaction %q: %v", e.Name, e.Err)
}

func (e *BeginError) Unwrap() error { return e.Err }

// RolledBackError means that the transaction was rolled back. All its writes are or will be undone.
type RolledBackError struct {
	XID    XID
	Reason string // a code of the protocol, such as "TIMED_OUT" or "REQUESTED"
	Detail string // may be empty
}

var reasons = map[string]string{
	"REQUESTED":            "the application requested it",
	"TIMED_OUT":            "it timed out before a decision",
	"BRANCH_UNFINISHED":    "a branch never reported its local commit",
	"LOCAL_COMMIT_UNKNOWN": "a service could not determine whether its local commit succeeded",
	"STEP_FAILED":          "a step of its saga failed",
	"BRANCH_FAILED":        "a branch could be neither prepared nor committed",
}

func (e *RolledBackError) Error() string {
	reason, known := reasons[e.Reason]
	if !known {
		reason = e.Reason
	}
	if e.Detail != "" {
		reason += " (" + e.Detail + ")"
	}
	return fmt.Sprintf("transaction %s was rolled back: %s", e.XID, reason)
}

// OutcomeUnknownError means that the coordinator did not confirm a decision. The transaction may
// have committed, so do not repeat its work. Call [Client.Commit] to find out.
type OutcomeUnknownError struct {
	XID XID
	Err error // why the last attempt failed
}

func (e *OutcomeUnknownError) Error() string {
	return fmt.Sprintf("the outcome of transaction %s is unknown: %v; it may have committed, so run "+
		"`accede tx why %[1]s` before you repeat the work", e.XID, e.Err)
}

func (e *OutcomeUnknownError) Unwrap() error { return e.Err }

// VerificationError means that a request is not provably from the coordinator, or is not a message.
// Respond with 401.
type VerificationError struct {
	Reason string
}

func (e *VerificationError) Error() string { return "the request was refused: " + e.Reason }
