package accede

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"runtime/debug"
	"strings"
	"sync"

	"accede/internal/process"
	"accede/internal/scope"
)

// Middleware runs each request in the transaction that its headers name, if it also has the [ProofHeader].
//
// A request without an XID writes as under [Local], and so do the goroutines that outlive it. While a [Transaction]
// runs, the request's own context counts as one that has lost the XID. So does that of a request whose caller
// says that it has not sent its own. If a write of that request is refused, the response gets the [RollBackOnlyHeader].
type Middleware struct {
	// Strict refuses a request without an XID, unless its method is GET, HEAD, OPTIONS or TRACE. In a
	// process with [Actions], one with a callback's webhook-id passes unverified, in no transaction.
	Strict bool
	// LocalByDefault restores the default inside a middleware that has NoLocalByDefault.
	LocalByDefault bool
	// NoLocalByDefault leaves a request without an XID unmarked, so that only its writes under [Local] pass.
	NoLocalByDefault bool
	// Client starts calls, registers actions, rolls back after a failure, and asks for the outcomes that hooks wait for.
	// If it is nil, the [DefaultClient] does.
	Client *Client
}

// Handler is [Middleware.Handler] without options.
func Handler(next http.Handler) http.Handler { return Middleware{}.Handler(next) }

// StrictHandler is [Middleware.Handler] with the option Strict.
func StrictHandler(next http.Handler) http.Handler { return Middleware{Strict: true}.Handler(next) }

// Handler wraps a handler of net/http. It responds with 400 if the headers are malformed, name two
// transactions or lack the proof, and with 503 if the time runs out at the gate of a connection pool.
//
// A request that may write and has a [CallHeader] runs only if the coordinator confirms that no earlier
// attempt of that call can have written. Otherwise the response is 424. The handler sees another id in that
// header, so that it can pass the request on. Any other request needs that confirmation once it has written.
//
// Under an XID, it holds the response until next has returned. It replaces a success by 424 if work is
// still pending, a write was lost after the response was written, the transaction is rollback-only,
// or next panics. The 424 of a request that is rollback-only keeps the handler's body. An error response
// is kept, and gets the [RollBackOnlyHeader]. A success that a recovery writes after a write becomes 424 too,
// and so does a 301, 302 or 303 to a request that may write, but has not.
//
// After a write, an error status or a panic rolls the transaction back before the response leaves. It becomes
// 424 unless the coordinator confirms that. [SafeToRepeat] exempts a request.
//
// A body over 1 MiB, an event stream and a hijacked connection are released early.
// Later writes to the database are then refused, and a failure aborts the connection.
func (m Middleware) Handler(next http.Handler) http.Handler {
	ginObserver.Observe(next)
	var again sync.Once
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// For the routes that were added after this middleware.
		again.Do(func() { ginObserver.Observe(next) })
		s, isNew, err := m.scopeFor(r.Context(), r.Header, isSafe(r.Method))
		if errors.As(err, new(*IncompleteError)) {
			http.Error(w, err.Error(), http.StatusFailedDependency)
			return
		} else if err != nil {
			if hasLostXID(r.Header) {
				w.Header().Set(RollBackOnlyHeader, "1")
			}
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		ctx := scope.With(scope.WithLocals(r.Context()), s)
		if isNew {
			defer startServing(s, isSafe(r.Method))()
		}
		if !isNew || !s.HasXID() {
			serveObserved(next, w, r.WithContext(ctx))
			return
		}
		defer s.Hooks.Watch()
		defer s.End()
		endCall, mayRun := startCall(s, r.Method, r.URL.EscapedPath())
		defer endCall()
		ctx, held := holdResponse(ctx, w, r, s)
		if !mayRun {
			held.end(true)
			return
		}
		// Without recover, so that a panic keeps its stack.
		returned := false
		defer func() {
			// First, so that a goroutine which finds the scope finished does not take it for a streaming one.
			s.IsServing.Store(false)
			held.end(returned)
		}()
		if err := s.PoolUser.Reserve(ctx); err != nil {
			http.Error(held, err.Error(), http.StatusServiceUnavailable)
		} else {
			serveObserved(next, held, withOnwardCallID(r.WithContext(ctx), s))
		}
		returned = true
	})
}

// withOnwardCallID changes a shallow copy of the request.
func withOnwardCallID(r *http.Request, s *scope.Scope) *http.Request {
	if s.CallID != "" {
		r.Header = r.Header.Clone()
		r.Header.Set(CallHeader, s.OnwardCallID())
	}
	return r
}

// Serve runs one request or message of a server that does not use net/http. Respond after it has
// returned. The error is that of handle, a [*HeaderError] or an [*IncompleteError]. If handle
// fails and the transaction must roll back whatever the caller makes of that, both errors are joined.
// After a write, an error or a panic rolls the transaction back. Unless the coordinator confirms the rollback,
// the result is only the IncompleteError, so that the response is not one that a transport retries.
//
// If the context of handle has an XID, put that into the [JoinedHeader] of the response, and copy the request's
// [CallHeader]. A repeat of a call is an IncompleteError, and handle does not run. To tell a redirect from a repeat,
// pass the request's method and path among the headers, as ":method" and ":path". Unlike Handler, Serve does not
// replace the call's id, so remove that header from a request that you pass on.
func (m Middleware) Serve(ctx context.Context, headers http.Header, handle func(context.Context) error) (err error) {
	ctx = scope.WithLocals(ctx)
	s, isNew, err := m.scopeFor(ctx, headers, false)
	if err != nil {
		return err
	}
	if isNew {
		defer startServing(s, false)()
	}
	if !isNew || !s.HasXID() {
		return handle(scope.With(ctx, s))
	}
	defer s.Hooks.Watch()
	defer s.End()
	path, _, _ := strings.Cut(headers.Get(":path"), "?")
	endCall, mayRun := startCall(s, cmp.Or(headers.Get(":method"), http.MethodPost), cmp.Or(path, "/"))
	defer endCall()
	defer s.Finish()
	if !mayRun {
		slog.WarnContext(ctx, "accede: refused a call", "xid", s.Hex(), "reason", s.RollBackReason())
		return concludeSuccess(s, false)
	}
	if err := s.PoolUser.Reserve(ctx); err != nil {
		return &IncompleteError{XID(s.XID), err.Error()}
	}
	returned := false
	defer func() {
		if returned {
			return
		}
		s.IsServing.Store(false)
		if mustReplace, verdict := concludeFailure(s, panicFailure, false); mustReplace {
			slog.ErrorContext(ctx, "accede: a handler panicked", "panic", recover(), "stack", string(debug.Stack()))
			err = verdict
		}
	}()
	err = handle(scope.With(ctx, s))
	returned = true
	s.IsServing.Store(false)
	if err == nil {
		return concludeSuccess(s, false)
	}
	s.Retract()
	failure := scope.Failure{How: "failed"}
	errors.As(err, &failure) // accedegrpc knows better
	switch mustReplace, verdict := concludeFailure(s, failure, false); {
	case mustReplace:
		return verdict
	case verdict != nil:
		return errors.Join(err, verdict)
	}
	return err
}

// startServing records that the handler of a new scope runs, until the result is called.
func startServing(s *scope.Scope, isSafe bool) (end func()) {
	process.NoteRequest()
	endLost := func() {}
	if s.HasLostXID() && !isSafe {
		// Code without a context may be working for this request.
		endLost = process.StartLostRequest()
	}
	s.IsServing.Store(true)
	return func() {
		s.IsServing.Store(false)
		endLost()
	}
}

func hasLostXID(headers http.Header) bool { return len(headerValues(headers, scope.LostHeader)) > 0 }

// scopeFor returns the scope of a request, and whether it is a new one that the caller must end.
func (m Middleware) scopeFor(ctx context.Context, headers http.Header, isSafe bool) (*scope.Scope, bool, error) {
	xid, err := readXID(headers)
	// Middleware for one route may run inside that for all routes.
	outer := scope.Original(ctx)
	isLocal := outer.Is(scope.Local) || (!m.NoLocalByDefault && (m.LocalByDefault || !outer.Is(scope.Unmarked)))
	switch {
	case err != nil:
		return nil, false, &HeaderError{err.Error()}
	case xid == 0 && m.Strict && isCallback(headers):
		// Nothing has verified it yet, so it does not get to write as other requests do.
		return &scope.Scope{Kind: scope.Unmarked}, true, nil
	case xid == 0 && m.Strict && !isSafe:
		return nil, false, &HeaderError{"this service requires a transaction, and the request has no header " + Header +
			"; nothing was done. Make the call inside a transaction, with a client that sends the header"}
	case xid == 0 && isLocal && !hasLostXID(headers):
		return &scope.Scope{Kind: scope.LocalByDefault, IsSafe: isSafe && !outer.Is(scope.Local)}, true, nil
	case xid == 0:
		return &scope.Scope{Kind: scope.Unmarked, IsLost: hasLostXID(headers)}, true, nil
	case outer.MustBeJoined() && outer.Kind == scope.Request && XID(outer.XID) == xid:
		return outer, false, nil
	}
	deadline, deadlineErr := readDeadline(headers)
	callID, callErr := readCallID(headers)
	if err := cmp.Or(deadlineErr, callErr); err != nil {
		return nil, false, &HeaderError{err.Error()}
	}
	if err := checkProof(ctx, m.Client, xid, headers); err != nil {
		return nil, false, err
	}
	s := newScope(scope.Request, xid, deadline, m.Client)
	s.CallID = callID
	return s, true, nil
}

func isSafe(method string) bool {
	switch method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace:
		return true
	}
	return false
}
