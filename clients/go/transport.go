package accede

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"slices"

	"accede/internal/process"
	"accede/internal/scope"
)

// Transport returns a RoundTripper that sends the XID and deadline of each request's context. If base
// is nil, it uses [http.DefaultTransport].
//
// It is strict: a failed call makes the transaction roll back, even if the application ignores it. A call has failed
// if its status is 400 or more, if its response has the [RollBackOnlyHeader], if there is no response, or if the body
// breaks off. Responses and errors are not changed, except that a call that may write returns
// an error if its success lacks the [JoinedHeader] or the [CallHeader].
//
// Once the function has returned or the request has been answered, it refuses every method except GET,
// HEAD, OPTIONS and TRACE, unless the call has waited for a commit; see [Client.Transaction].
//
// base may retry after a 5xx, 408 or 429, because a service that sends one after a write rolls the transaction
// back itself.
func Transport(base http.RoundTripper) http.RoundTripper { return StrictTransport(base) }

// StrictTransport is [Transport] with error statuses that are no failure, unless the service has written.
func StrictTransport(base http.RoundTripper, allow ...int) http.RoundTripper {
	return strictTransport{newTransport(base), slices.Clone(allow)}
}

// LenientTransport is like [Transport], but only a response with the [RollBackOnlyHeader] makes the transaction
// roll back. `accede status --safety` lists a process that uses it.
func LenientTransport(base http.RoundTripper) http.RoundTripper {
	process.OptOut("LenientTransport")
	return newTransport(base)
}

type transport struct{ base http.RoundTripper }

func newTransport(base http.RoundTripper) transport {
	if base == nil {
		base = http.DefaultTransport
	}
	return transport{base}
}

func (t transport) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := scope.Await(r.Context()); err != nil {
		return notSent(r, err)
	}
	s := scope.From(r.Context())
	if s.HasXID() && !isSafe(methodOf(r)) {
		scope.AttemptOf(r.Context()).CallLenientlyIn(s)
	}
	response, _, err := t.send(r)
	if err == nil && s.HasXID() {
		answer(s.LenientCall(callName(r)), response, true)
	}
	return response, err
}

func (t transport) send(r *http.Request) (response *http.Response, callID string, err error) {
	s := scope.From(r.Context())
	callID, sent := s.IdentifyCall(r.Header.Values(CallHeader))
	defer sent()
	if decidesHeaders(s) {
		r = clone(r)
		SetHeaders(r.Context(), r.Header)
	}
	if !s.HasXID() {
		if response, err = t.base.RoundTrip(r); err == nil && response.Header.Get(RollBackOnlyHeader) != "" {
			s.NoteRefusal()
		}
		return response, "", err
	}
	r.Header.Set(CallHeader, callID)
	answered := s.NoteCall(!isSafe(methodOf(r)))
	if response, err = t.base.RoundTrip(r); err == nil {
		answered(response.Header.Values)
	}
	return response, callID, err
}

// notSent closes the body, as a RoundTripper must even if it fails.
func notSent(r *http.Request, err error) (*http.Response, error) {
	if r.Body != nil {
		r.Body.Close()
	}
	return nil, err
}

// clone precedes a change of headers, because the caller may reuse its request in another transaction.
func clone(r *http.Request) *http.Request {
	r = r.Clone(r.Context())
	if r.Header == nil {
		r.Header = http.Header{}
	}
	return r
}

func methodOf(r *http.Request) string { return cmp.Or(r.Method, http.MethodGet) }

// callName reaches logs and callers, so it leaves out credentials and the query. A reason also
// leaves out the text of an error, in which another RoundTripper may quote them.
func callName(r *http.Request) string {
	target := url.URL{Scheme: r.URL.Scheme, Host: r.URL.Host, Path: r.URL.Path}
	return methodOf(r) + " " + target.String()
}

func respondedWith(status int) string { return fmt.Sprint("responded with ", status) }

func answer(call *scope.Call, response *http.Response, isAcceptable bool) {
	call.Answered(respondedWith(response.StatusCode), isAcceptable, response.Header.Get(RollBackOnlyHeader) != "")
}

// CloseIdleConnections keeps [http.Client.CloseIdleConnections] working.
func (t transport) CloseIdleConnections() {
	(&http.Client{Transport: t.base}).CloseIdleConnections()
}

type strictTransport struct {
	transport
	allow []int
}

func (t strictTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := scope.Await(r.Context()); err != nil {
		return notSent(r, err)
	}
	s := scope.From(r.Context())
	if s.MayHaveLostXID() {
		r = clone(r)
		r.Header.Set(scope.LostHeader, scope.LostValue)
	}
	if !s.HasXID() {
		response, _, err := t.send(r)
		return response, err
	}
	call, err := s.StartCall(callName(r), !isSafe(methodOf(r)))
	if err != nil {
		return notSent(r, err)
	}
	defer call.End()
	if !isSafe(methodOf(r)) {
		scope.AttemptOf(r.Context()).ActIn(s)
	}
	response, callID, err := t.send(r)
	switch {
	case err != nil && r.Context().Err() != nil:
		call.Fail("timed out or was canceled")
	case err != nil:
		call.Fail("got no response")
	default:
		status := response.StatusCode
		isAcceptable := status < http.StatusBadRequest || slices.Contains(t.allow, status)
		answer(call, response, isAcceptable)
		if isAcceptable && status >= http.StatusBadRequest {
			call.CheckAllowed(respondedWith(status), response.Header.Values(scope.WrittenHeader))
		}
		if isSuccess(status) && !isSafe(methodOf(r)) {
			if err := call.CheckJoined(callID, response.Header.Values); err != nil {
				if response.Body != nil {
					response.Body.Close()
				}
				return nil, err
			}
			// Middleware outside Accede's may have made this redirect.
			if isRedirectToGet(status) && response.Header.Get(scope.WrittenHeader) == "0" {
				call.Fail(redirectedTooEarly)
			}
		}
		if isAcceptable && status != http.StatusSwitchingProtocols && response.Body != nil && response.Body != http.NoBody {
			watchBody(s, call, r, response)
		}
	}
	return response, err
}

const redirectedTooEarly = "was redirected before it did anything, as to a login page; " +
	"authenticate the call, use the final URL, or respond with 2xx"

func isRedirectToGet(status int) bool {
	return status == http.StatusMovedPermanently || status == http.StatusFound || status == http.StatusSeeOther
}

// isSuccess includes the redirects after which a client does not send its request again.
func isSuccess(status int) bool {
	return status < http.StatusBadRequest && status != http.StatusTemporaryRedirect && status != http.StatusPermanentRedirect
}
