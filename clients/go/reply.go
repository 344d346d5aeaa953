package accede

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
)

// The coordinator's methods.
const (
	methodBegin          = "Transactions/Begin"
	methodCommit         = "Transactions/Commit"
	methodRollBack       = "Transactions/RollBack"
	methodGetOutcome     = "Transactions/GetOutcome"
	methodStartSaga      = "Transactions/StartSaga"
	methodAddAction      = "Actions/Add"
	methodEndAction      = "Actions/End"
	methodClaimKey       = "Keys/Claim"
	methodCommitKey      = "Keys/Commit"
	methodTakeLock       = "Locks/Take"
	methodRenewLock      = "Locks/Renew"
	methodReleaseLock    = "Locks/Release"
	methodBeginUnderLock = "Locks/Begin"
	methodReportPool     = "Pools/Report"
	methodCheckProof     = "Calls/CheckProof"
	methodStartCall      = "Calls/Start"
	methodReleaseCall    = "Calls/Release"
)

// reply has the fields of all responses that this package reads.
type reply struct {
	XID       uint64 `json:"xid,string"`
	Status    string
	Decision  string
	Reason    replyReason
	Retryable bool
	Hidden    bool // it has committed, but the rows of a held session are not visible yet

	Branch      uint32
	RolledBack  bool `json:"rolled_back"`
	CancelAgain bool `json:"cancel_again"`

	State  string
	Result []byte

	Lock  uint64 `json:"lock,string"`
	Token uint64 `json:"token,string"`

	Results []struct {
		Step   string
		Result []byte
	}

	Holders   []string
	Contended *bool

	Granted bool

	Accepted bool
	ProofKey []byte `json:"proof_key"`

	Refusal string
	Message string
}

// replyReason says why a transaction has rolled back. For a call that is not granted, it is only a text.
type replyReason struct{ Code, Detail string }

func (r *replyReason) UnmarshalJSON(content []byte) error {
	if content[0] == '"' {
		return json.Unmarshal(content, &r.Detail)
	}
	return json.Unmarshal(content, (*struct{ Code, Detail string })(r))
}

// answers reports whether the reply has the field that the method always returns.
func (r reply) answers(method string) bool {
	switch method {
	case methodEndAction, methodReleaseLock, methodReleaseCall:
		return true
	case methodStartCall:
		return r.Granted || r.Reason.Detail != ""
	case methodCheckProof:
		return len(r.ProofKey) > 0
	case methodAddAction:
		return r.Branch != 0
	case methodReportPool:
		return r.Contended != nil
	case methodClaimKey:
		return r.State != ""
	case methodTakeLock, methodRenewLock:
		return r.Lock != 0
	}
	return r.XID != 0
}

func (r reply) rolledBackError() *RolledBackError {
	return &RolledBackError{XID(r.XID), r.Reason.Code, r.Reason.Detail, r.Retryable}
}

// rejection is a response that a retry would not change.
type rejection struct {
	error
	refusal string
}

// refusalOf returns the code with which the coordinator has rejected a request, or "".
func refusalOf(err error) string {
	rejected, _ := errors.AsType[rejection](err)
	return rejected.refusal
}

// ignored is a failure that has had no effect, so even a request that is not idempotent can be retried.
type ignored struct{ error }

var harmlessRefusals = []string{"OVERLOADED", "LIMIT_REACHED", "NOT_LEADER", "SHUTTING_DOWN"}

func readReply(method string, status int, content []byte) (reply, error) {
	var answer reply
	unreadable := json.Unmarshal(content, &answer) != nil
	if status == http.StatusOK {
		if unreadable || !answer.answers(method) {
			return reply{}, errors.New("the response names no transaction; check the address")
		}
		decides := method == methodCommit || method == methodCommitKey || method == methodRollBack
		if decides && answer.outcome() == Active {
			return reply{}, errors.New("the transaction is not decided yet")
		}
		return answer, nil
	}
	err := fmt.Errorf("HTTP %d %s", status, http.StatusText(status))
	if answer.Message != "" {
		err = fmt.Errorf("%s (HTTP %d)", answer.Message, status)
	}
	switch {
	case slices.Contains(harmlessRefusals, answer.Refusal):
		return reply{}, ignored{err}
	case answer.Refusal == "UNKNOWN_OUTCOME":
		return reply{}, err
	case answer.Refusal == "" && (status >= 500 || status == http.StatusTooManyRequests):
		return reply{}, err
	case answer.Refusal == "" && status == http.StatusNotFound:
		err = fmt.Errorf("it has no method %s: %w; check the address", method, err)
	}
	return reply{}, rejection{err, answer.Refusal}
}
