package scope

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
)

// JoinedHeader is how a response confirms the XID.
const JoinedHeader = "x-accede-joined"

// CallHeader has the id that the repeats of a call share.
const CallHeader = "x-accede-call"

// Permit is the coordinator's confirmation that a request does not repeat an earlier one.
type Permit interface {
	// Ask returns at once. It is called at each write.
	Ask()
	// Await comes before the verdict on a finished scope, which a refusal makes fail.
	Await()
}

// Confirm sets the response headers by which the caller knows that a request has joined.
func (s *Scope) Confirm(set func(name, value string)) {
	set(JoinedHeader, s.Hex())
	if s.CallID != "" {
		set(CallHeader, s.CallID)
	}
}

// OnwardCallID is the id that the application sees in place of its caller's. A request that it passes on is then a
// call of its own, whose repeats still share an id.
func (s *Scope) OnwardCallID() string {
	digest := sha256.Sum256([]byte(s.CallID))
	return hex.EncodeToString(digest[:8])
}

// NotePassedOn takes the headers of a handler's response, which may be those of a service that it passed the request to.
func (s *Scope) NotePassedOn(values func(header string) []string) {
	if s.CallID != "" && hasValue(values(WrittenHeader), "1") && hasValue(values(CallHeader), s.OnwardCallID()) {
		s.NoteWrite()
	}
}

// IdentifyCall returns the id for a call, or "" without an XID. given are the call's
// values of [CallHeader]. They are stale, unless another hook around this one has set them and awaits their echo.
func (s *Scope) IdentifyCall(given []string) (id string, sent func()) {
	if !s.HasXID() {
		return "", func() {}
	}
	id = strings.Join(given, ",")
	if _, isInFlight := s.callIDs.Load(id); isInFlight {
		return id, func() {}
	}
	id = fmt.Sprintf("%016x", rand.Uint64())
	s.callIDs.Store(id, nil)
	return id, func() { s.callIDs.Delete(id) }
}

// ErrFinished is the reason for refusing work in a finished scope.
var ErrFinished = errors.New("the context's global transaction has ended, or its request has been answered; " +
	"do the work before that, or start it from AfterCommit")

// Call is a request of a strict client. It is pending work until it ends.
type Call struct {
	scope     *Scope
	name      string
	mayStream bool // see StartLasting
}

// StartCall adds a call to a scope that has an XID. The name must not contain secrets.
// A finished scope refuses a call that may write, because the writes would race with the commit.
func (s *Scope) StartCall(name string, mayWrite bool) (*Call, error) {
	call := &Call{scope: s, name: name}
	if !s.Enter(call) && mayWrite {
		if s.IsOver() {
			s.WarnOfRefusal(name)
		} else {
			call.Fail("was not sent")
		}
		return nil, fmt.Errorf("%s was not sent: %w", name, ErrFinished)
	}
	return call, nil
}

// StartLasting adds work that a streaming response may come from, so it only has to end before the handler does.
func (s *Scope) StartLasting(name string) *Call {
	call := &Call{scope: s, name: name, mayStream: true}
	s.Enter(call)
	return call
}

// LenientCall returns a call that is not pending work, and is never refused.
func (s *Scope) LenientCall(name string) *Call { return &Call{scope: s, name: name} }

// Answered takes the callee's answer. A callee that is rollback-only fails the call even with a
// status that is acceptable.
func (c *Call) Answered(how string, isAcceptable, isRollBackOnly bool) {
	if !isAcceptable {
		c.Fail(how)
	} else if isRollBackOnly {
		c.Fail(how + " and requested a rollback")
	}
}

// CheckJoined takes the call's id, if any, and the headers of its success. An error has made the scope rollback-only.
func (c *Call) CheckJoined(id string, values func(header string) []string) (err error) {
	if !hasValue(values(JoinedHeader), c.scope.Hex()) {
		err = errors.New(c.name + " succeeded without confirming the XID in " + JoinedHeader +
			", so a rollback may not undo its writes; add the middleware to that service, let gateways pass the " +
			"x-accede headers, or make the call under Local")
	} else if id != "" && !hasValue(values(CallHeader), id) {
		err = errors.New(c.name + " succeeded without confirming its id in " + CallHeader + ", so it may have run " +
			"twice; upgrade that service's Accede package, and let gateways pass the x-accede- headers")
	}
	if err != nil {
		c.scope.RollBackOnly(err.Error())
	}
	return err
}

// CheckAllowed takes the values of [WrittenHeader] in an error response that the application allows.
func (c *Call) CheckAllowed(how string, written []string) {
	if hasValue(written, "1") {
		c.Fail("wrote, and then " + how + ", which the client allows; that service must check before it writes")
	}
}

// hasValue also looks inside a line into which a gateway has folded several.
func hasValue(lines []string, wanted string) bool {
	for value := range strings.SplitSeq(strings.Join(lines, ","), ",") {
		if strings.TrimSpace(value) == wanted {
			return true
		}
	}
	return false
}

// Fail makes the scope rollback-only. Call it before End, so that no check falls between the two.
func (c *Call) Fail(how string) { c.scope.RollBackOnly(c.name + " " + how) }

// End may be called more than once.
func (c *Call) End() { c.scope.Leave(c) }

// Pending implements [Work].
func (c *Call) Pending(_ *Scope, streaming bool) string {
	if streaming && c.mayStream {
		return ""
	}
	return c.name + " was still in flight; wait for each call, and read each stream to its end"
}

// MayHoldLocks implements [Work].
func (c *Call) MayHoldLocks() bool { return false }
