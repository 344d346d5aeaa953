package accede

import (
	"fmt"
	"net/http"
	"strings"
)

// Header is the name of the HTTP header that carries the XID.
const Header = "x-accede-xid"

// Seata's clients send this header instead. It is accepted, but never sent.
const seataHeader = "tx_xid"

// Handler runs each request in the transaction that its headers name, or in none. It responds with
// 400 if the XID is malformed or the request names two transactions.
func Handler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		xid, err := readXID(r.Header)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		next.ServeHTTP(w, r.WithContext(WithXID(r.Context(), xid)))
	})
}

// StrictHandler is like [Handler], but also responds with 400 to a request without an XID, unless
// its method is GET, HEAD, OPTIONS or TRACE.
func StrictHandler(next http.Handler) http.Handler {
	return Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if CurrentXID(r.Context()) == 0 && !isSafe(r.Method) {
			http.Error(w, "this service requires a transaction, and the request has no header "+Header+
				"; nothing was done. Make the call inside a transaction, with a client that sends the header",
				http.StatusBadRequest)
			return
		}
		next.ServeHTTP(w, r)
	}))
}

func isSafe(method string) bool {
	switch method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace:
		return true
	}
	return false
}

func readXID(headers http.Header) (XID, error) {
	var found XID
	for _, name := range []string{Header, seataHeader} {
		for _, value := range headers.Values(name) {
			xid, err := ParseXID(strings.TrimSpace(value))
			if err != nil {
				return 0, fmt.Errorf("header %s: %w; send the XID of the caller's transaction, or omit the header", name, err)
			}
			if found != 0 && found != xid {
				return 0, fmt.Errorf("the request names two transactions, %s and %s: "+
					"a proxy or client added a header that was already set", found, xid)
			}
			found = xid
		}
	}
	return found, nil
}

// Transport returns a RoundTripper that sends the XID of each request's context. If base is nil, it
// uses [http.DefaultTransport].
func Transport(base http.RoundTripper) http.RoundTripper {
	if base == nil {
		base = http.DefaultTransport
	}
	return transport{base}
}

type transport struct{ base http.RoundTripper }

func (t transport) RoundTrip(r *http.Request) (*http.Response, error) {
	if xid := CurrentXID(r.Context()); xid != 0 {
		// The caller may reuse its request in another transaction.
		r = r.Clone(r.Context())
		if r.Header == nil {
			r.Header = http.Header{}
		}
		r.Header.Set(Header, xid.String())
		r.Header.Del(seataHeader)
	}
	return t.base.RoundTrip(r)
}

// CloseIdleConnections keeps [http.Client.CloseIdleConnections] working.
func (t transport) CloseIdleConnections() {
	(&http.Client{Transport: t.base}).CloseIdleConnections()
}
