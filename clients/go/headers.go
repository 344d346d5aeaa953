package accede

import (
	"context"
	"fmt"
	"math"
	"net/http"
	"strconv"
	"strings"
	"time"

	"accede/internal/scope"
)

const (
	// Header is the name of the HTTP header that carries the XID.
	Header = "x-accede-xid"
	// ProofHeader shows that the sender of an XID has not just guessed it.
	ProofHeader = "x-accede-proof"
	// DeadlineHeader carries the milliseconds that are left until the transaction times out.
	DeadlineHeader = "x-accede-deadline-ms"
	// RollBackOnlyHeader has the value 1 in an error response whose transaction must roll back, even if
	// the caller expects that status.
	RollBackOnlyHeader = "x-accede-rollback-only"
	// JoinedHeader has the XID in each response to a request that has joined its transaction.
	JoinedHeader = scope.JoinedHeader
	// CallHeader has the id that keeps a call from running twice. A response repeats it beside the [JoinedHeader].
	CallHeader = scope.CallHeader
	// Seata's clients send this header instead. It is accepted, but never sent.
	seataHeader = "tx_xid"

	maxCallIDBytes = 64
)

// SetHeaders makes a request with these headers part of the transaction of ctx. Under [Local] it
// removes the headers of any transaction, and outside a transaction it changes nothing. Use it for a
// client that takes no [http.RoundTripper]. It sets no [CallHeader], so that client must not repeat a call.
func SetHeaders(ctx context.Context, headers http.Header) {
	s := scope.Known(ctx)
	if !decidesHeaders(s) {
		return
	}
	for given := range headers {
		switch strings.ToLower(given) {
		case Header, ProofHeader, DeadlineHeader, CallHeader, seataHeader, scope.LostHeader:
			delete(headers, given)
		}
	}
	if s.HasXID() {
		headers.Set(Header, s.Hex())
		if proof := outgoingProof(ctx, clientOf(s), XID(s.XID)); proof != "" {
			headers.Set(ProofHeader, proof)
		}
	}
	if !s.Deadline.IsZero() {
		headers.Set(DeadlineHeader, strconv.FormatInt(max(0, time.Until(s.Deadline).Milliseconds()), 10))
	}
}

func decidesHeaders(s *scope.Scope) bool { return s.HasXID() || s.Is(scope.Local) }

// headerValues also finds the names of a map that net/http has not canonicalized.
func headerValues(headers http.Header, name string) (all []string) {
	for given, values := range headers {
		if strings.EqualFold(given, name) {
			all = append(all, values...)
		}
	}
	return all
}

func readXID(headers http.Header) (XID, error) {
	var found XID
	for _, name := range []string{Header, seataHeader} {
		for _, value := range headerValues(headers, name) {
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

// readCallID returns "" if there is none.
func readCallID(headers http.Header) (found string, err error) {
	for _, value := range headerValues(headers, CallHeader) {
		id := strings.TrimSpace(value)
		isVisible := !strings.ContainsFunc(id, func(r rune) bool { return r <= ' ' || r > '~' })
		if id == "" || len(id) > maxCallIDBytes || !isVisible || (found != "" && found != id) {
			return "", fmt.Errorf("header %s: %.80q is not the one id of a call: expected 1 to %d visible ASCII characters",
				CallHeader, value, maxCallIDBytes)
		}
		found = id
	}
	return found, nil
}

// readDeadline returns the earliest deadline, or zero if there is none.
func readDeadline(headers http.Header) (earliest time.Time, err error) {
	for _, value := range headerValues(headers, DeadlineHeader) {
		left, err := strconv.ParseUint(strings.TrimSpace(value), 10, 32)
		if err != nil {
			return time.Time{}, fmt.Errorf("header %s: %.40q is not a number of milliseconds between 0 and %d",
				DeadlineHeader, value, uint32(math.MaxUint32))
		}
		if deadline := time.Now().Add(time.Duration(left) * time.Millisecond); earliest.IsZero() || deadline.Before(earliest) {
			earliest = deadline
		}
	}
	return earliest, nil
}
