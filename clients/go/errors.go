package accede

import (
	"errors"
	"fmt"
)

// ErrNoTransaction means that a function which needs a global transaction was called outside one.
var ErrNoTransaction = errors.New("the context belongs to no global transaction")

var errShadowed = errors.New("the context is that of a request or job which is running a transaction; " +
	"pass the context that Transaction gave to its function, or one from Local")

// BeginError means that no transaction was begun, and the function was not called in it.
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
	Reason string // the same as Code
	Detail string // may be empty
	// Whether the cause was a deadlock or a serialization failure; see [WithRetries].
	Retryable bool
}

// Code returns why it was rolled back, as a code of the protocol such as "TIMED_OUT" or "REQUESTED".
func (e *RolledBackError) Code() string { return e.Reason }

var reasons = map[string]string{
	"CODE_UNSPECIFIED":     "no reason was given",
	"REQUESTED":            "the application requested it",
	"TIMED_OUT":            "it timed out before a decision",
	"BRANCH_UNFINISHED":    "a branch never reported its local commit",
	"LEASE_ENDED":          "the process that began it died or was disconnected",
	"LOCAL_COMMIT_UNKNOWN": "a service could not determine whether its local commit succeeded",
	"STEP_FAILED":          "a step of its saga failed",
	"BRANCH_FAILED":        "a branch could be neither prepared nor committed",
	"LOCK_LOST":            "a named lock under which it began was released or lost",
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

// MessageError means that a message was not published or recorded, because it is invalid or the
// local transaction is unsuitable. Nothing was written, and a retry fails again.
type MessageError struct {
	Err error
}

func (e *MessageError) Error() string { return e.Err.Error() }

func (e *MessageError) Unwrap() error { return e.Err }

// HeaderError means that a request's transaction headers are malformed, or missing although they
// are required. Respond with 400.
type HeaderError struct {
	Reason string
}

func (e *HeaderError) Error() string { return e.Reason }

// IncompleteError means that the caller's transaction must roll back, because it is rollback-only or lacks
// some of a handler's work. Respond with the [RollBackOnlyHeader], and with 424 unless the handler failed.
type IncompleteError struct {
	XID    XID
	Reason string
}

func (e *IncompleteError) Error() string {
	return fmt.Sprintf("transaction %s must roll back: %s", e.XID, e.Reason)
}

// VerificationError means that a request is not provably from the coordinator, or is not a message.
// Respond with 401.
type VerificationError struct {
	Reason string
}

func (e *VerificationError) Error() string { return "the request was refused: " + e.Reason }

// ActionError means that an action could not be registered or reported, that its input or result is
// unusable, or that a saga's plan was refused. The transaction is rollback-only.
type ActionError struct {
	Name string // the name of the action or saga
	Err  error  // the cause
}

func (e *ActionError) Error() string { return fmt.Sprintf("cannot run %q: %v", e.Name, e.Err) }

func (e *ActionError) Unwrap() error { return e.Err }

// RefusedError is what a handler of an [Action] returns if no retry can help. A saga step that returns it
// must have done nothing. After a confirm or cancel, the transaction is stuck until an operator repairs it.
type RefusedError struct {
	Reason string
}

func (e *RefusedError) Error() string { return "refused: " + e.Reason }

// InProgressError means that another transaction has the idempotency key, and has not ended. Retry later.
type InProgressError struct {
	Name, Key string
}

func (e *InProgressError) Error() string {
	return fmt.Sprintf("transaction %q with the key %q is already in progress; retry later to get its result", e.Name, e.Key)
}

// KeyReusedError means that the idempotency key was used for a different request.
type KeyReusedError struct {
	Name, Key string
}

func (e *KeyReusedError) Error() string {
	return fmt.Sprintf("transaction %q got the key %q with a different request before; use a new key for each request", e.Name, e.Key)
}

// LockTimeoutError means that others held a named lock for the whole wait. The function was not called.
type LockTimeoutError struct {
	Name string
	Err  error // the coordinator's refusal
}

func (e *LockTimeoutError) Error() string {
	return fmt.Sprintf("cannot take lock %q: %v", e.Name, e.Err)
}

func (e *LockTimeoutError) Unwrap() error { return e.Err }

// LockLostError means that a named lock was lost while its function ran, so another holder may have run too.
type LockLostError struct {
	Name string
	Err  error // why
}

func (e *LockLostError) Error() string {
	return fmt.Sprintf("lock %q was lost, so check the work that was done outside a transaction: %v", e.Name, e.Err)
}

func (e *LockLostError) Unwrap() error { return e.Err }
