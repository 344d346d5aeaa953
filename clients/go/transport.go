package accede

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"sync/atomic"

	"accede/internal/scope"
)

// Transport returns a RoundTripper that sends the XID and deadline of each request's context. If base
// is nil, it uses [http.DefaultTransport]. Prefer [StrictTransport].
func Transport(base http.RoundTripper) http.RoundTripper {
	if base == nil {
		base = http.DefaultTransport
	}
	return transport{base}
}

// StrictTransport is like [Transport], but a failed call makes the transaction roll back, even if the
// application ignores it. A call has failed if its status is 400 or more and not among the allowed
// ones, if there is no response, or if the body breaks off. Responses and errors are not changed.
//
// Put a RoundTripper that retries into base, so that only its last attempt counts.
func StrictTransport(base http.RoundTripper, allow ...int) http.RoundTripper {
	return strictTransport{Transport(base).(transport), slices.Clone(allow)}
}

type transport struct{ base http.RoundTripper }

func (t transport) RoundTrip(r *http.Request) (*http.Response, error) {
	if decidesHeaders(scope.From(r.Context())) {
		// The caller may reuse its request in another transaction.
		r = r.Clone(r.Context())
		if r.Header == nil {
			r.Header = http.Header{}
		}
		SetHeaders(r.Context(), r.Header)
	}
	return t.base.RoundTrip(r)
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
	s := scope.From(r.Context())
	if !s.HasXID() {
		return t.transport.RoundTrip(r)
	}
	// The reason reaches logs and callers, so it leaves out credentials, the query and the text of
	// an error, in which another RoundTripper may quote them.
	target := url.URL{Scheme: r.URL.Scheme, Host: r.URL.Host, Path: r.URL.Path}
	call := s.StartCall(r.Method + " " + target.String())
	defer call.End()
	response, err := t.transport.RoundTrip(r)
	switch {
	case err != nil && r.Context().Err() != nil:
		call.Fail("timed out or was canceled")
	case err != nil:
		call.Fail("got no response")
	case response.StatusCode >= http.StatusBadRequest && !slices.Contains(t.allow, response.StatusCode):
		call.Fail(fmt.Sprint("responded with ", response.StatusCode))
	case response.StatusCode != http.StatusSwitchingProtocols && response.Body != nil && response.Body != http.NoBody:
		response.Body = &strictBody{ReadCloser: response.Body, call: call}
	}
	return response, err
}

// strictBody notices a streaming service that fails, which can only say so by breaking the body off.
type strictBody struct {
	io.ReadCloser
	call   *scope.Call
	isOver atomic.Bool
}

func (b *strictBody) Read(buffer []byte) (int, error) {
	n, err := b.ReadCloser.Read(buffer)
	if err != nil && !b.isOver.Swap(true) && err != io.EOF {
		b.call.Fail("broke off in the body of its response")
	}
	return n, err
}

func (b *strictBody) Close() error {
	b.isOver.Store(true)
	return b.ReadCloser.Close()
}
