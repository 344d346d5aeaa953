package accede

import (
	"context"
	"net/http"

	"accede/internal/scope"
)

// Programs assert that DefaultTransport is an *http.Transport, so it cannot be wrapped. Its Proxy function
// would not see the response. That leaves a registered protocol, which a clone does not inherit.
func init() {
	if base, ok := http.DefaultTransport.(*http.Transport); ok {
		plainCalls{base}.register("http")
		plainCalls{base}.register("https")
	}
}

// plainCalls keeps a client that is not hooked from making writes that would survive a rollback.
// It never sends the XID, which would reach other companies.
type plainCalls struct{ base *http.Transport }

// The context of a request has this key when it comes through the base for the second time.
type plainCallKey struct{}

func (p plainCalls) register(scheme string) {
	// This panics if the scheme is taken, as "https" is once another package's init has used the transport.
	defer func() { _ = recover() }()
	p.base.RegisterProtocol(scheme, p)
}

func (p plainCalls) RoundTrip(r *http.Request) (*http.Response, error) {
	ctx := r.Context()
	s := scope.From(ctx)
	if !(s.IsLive() || s.HasLostXID()) || ctx.Value(plainCallKey{}) != nil || len(headerValues(r.Header, Header)) > 0 {
		return nil, http.ErrSkipAltProtocol
	}
	marked := r.Clone(context.WithValue(ctx, plainCallKey{}, true))
	marked.Header.Set(scope.LostHeader, scope.LostValue)
	response, err := p.base.RoundTrip(marked)
	if err != nil {
		return nil, err
	}
	response.Request = r
	if response.Header.Get(RollBackOnlyHeader) == "" {
		return response, nil
	}
	if s.NoteRefusal(); s.HasXID() {
		s.RollBackOnly(callName(r) + " was sent without the XID, so the called service refused its write; " +
			"give the client accede.Transport, or make the call under Local")
	}
	return response, nil
}
