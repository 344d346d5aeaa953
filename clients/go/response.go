package accede

import (
	"bufio"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"accede/internal/scope"
	"accede/internal/stack"
)

const (
	maxHeldBytes = 1 << 20

	panickedLate = "the handler panicked after it had written its response"
)

// heldResponse keeps a response from the caller, who may commit as soon as it sees a success.
type heldResponse struct {
	outer   http.ResponseWriter
	request *http.Request
	scope   *scope.Scope
	cancel  context.CancelCauseFunc

	before http.Header // as outer middleware left them
	header http.Header // as they were when the status was written
	status int         // zero until it is written
	body   []byte
	// isBroken is set if the handler has failed after it began its response, so that the body may be incomplete.
	isBroken bool
	// isFromRecovery is set if the status was written by a function that handles a panic.
	isFromRecovery bool

	released bool
	unsent   int64    // after the release: what is left of a declared Content-Length, or zero
	refusal  error    // why the response was replaced
	isMarked bool     // whether an error response has the RollBackOnlyHeader
	hijacked net.Conn // nil unless the handler has taken the connection
}

func holdResponse(ctx context.Context, w http.ResponseWriter, r *http.Request, s *scope.Scope) (context.Context, *heldResponse) {
	ctx, cancel := context.WithCancelCause(ctx)
	s.Name = r.Method + " " + r.URL.EscapedPath()
	if ctx.Value(http.ServerContextKey) != nil && r.Context().Done() != nil {
		s.Responded = ctx.Done()
	}
	s.Confirm(w.Header().Set)
	return ctx, &heldResponse{outer: w, request: r, scope: s, cancel: cancel, before: w.Header().Clone()}
}

func (h *heldResponse) Header() http.Header { return h.outer.Header() }

// Unwrap lets [http.ResponseController] set deadlines.
func (h *heldResponse) Unwrap() http.ResponseWriter { return h.outer }

func (h *heldResponse) WriteHeader(status int) {
	switch {
	case h.refusal != nil:
	case h.status != 0:
		// net/http would ignore this, but it is how a handler or a recovery reports a late error.
		if status >= http.StatusBadRequest && h.status < http.StatusBadRequest {
			h.isBroken = true
			h.scope.Lose(nil, fmt.Sprintf("the handler failed with status %d after it had written its response", status))
		}
	case status < http.StatusOK && status != http.StatusSwitchingProtocols:
		h.outer.WriteHeader(status)
	case h.released:
		// Echo writes a handler's error only after its middleware has returned.
		h.status = status
		if status < http.StatusBadRequest || h.isMarked || h.judge(h.Header(), false) {
			h.outer.WriteHeader(status)
		}
	default:
		h.status, h.header = status, h.Header().Clone()
		if status < http.StatusMultipleChoices && (h.scope.HasWritten() || h.scope.HasPanicked.Load()) {
			h.isFromRecovery = stack.Contains("runtime.gopanic")
		}
		h.scope.NotePassedOn(h.header.Values)
		// Again, because a handler that forwards the request adds the headers of the next service.
		h.scope.Confirm(h.header.Set)
		if status < http.StatusBadRequest {
			h.scope.Promise(scope.Forever)
		}
		if isEventStream(h.header) {
			h.release(true)
		}
	}
}

func isEventStream(header http.Header) bool {
	return strings.HasPrefix(strings.ToLower(header.Get("Content-Type")), "text/event-stream")
}

func (h *heldResponse) Write(data []byte) (int, error) {
	h.WriteHeader(http.StatusOK)
	if !h.released && len(h.body)+len(data) > maxHeldBytes {
		h.release(true)
	}
	switch {
	case h.refusal != nil:
		return 0, h.refusal
	case h.released:
		return h.send(data)
	}
	h.body = append(h.body, data...)
	return len(data), nil
}

// send keeps the last byte of a body whose length is declared, so that it can still be aborted.
func (h *heldResponse) send(data []byte) (int, error) {
	size := int64(len(data))
	if size == 0 || size != h.unsent {
		h.unsent = max(0, h.unsent-size)
		return h.outer.Write(data)
	}
	h.unsent, h.body = 0, []byte{data[size-1]}
	n, err := h.outer.Write(data[:size-1])
	if err == nil {
		n++
	}
	return n, err
}

func (h *heldResponse) Flush() { _ = h.FlushError() }

// FlushError does nothing while the response is held.
func (h *heldResponse) FlushError() error {
	h.WriteHeader(http.StatusOK)
	if h.refusal != nil || !h.released {
		return h.refusal
	}
	return http.NewResponseController(h.outer).Flush()
}

func (h *heldResponse) Hijack() (conn net.Conn, buffer *bufio.ReadWriter, err error) {
	if h.request.ProtoMajor != 1 {
		return nil, nil, http.ErrNotSupported
	}
	if !h.released {
		h.scope.Promise(scope.Forever)
		h.release(true)
	}
	if h.refusal != nil {
		return nil, nil, h.refusal
	}
	h.hijacked, buffer, err = http.NewResponseController(h.outer).Hijack()
	return h.hijacked, buffer, err
}

// CloseNotify is deprecated in net/http, but Gin's Stream needs it.
func (h *heldResponse) CloseNotify() <-chan bool {
	gone := make(chan bool, 1)
	context.AfterFunc(h.request.Context(), func() { gone <- true })
	return gone
}

// release finishes the scope, and passes on what is held, or a refusal.
func (h *heldResponse) release(streaming bool) {
	h.released = true
	if h.status == 0 {
		h.judge(h.Header(), streaming)
		return
	}
	if !h.judge(h.header, streaming) {
		return
	}
	// Changes after the status are not headers, but they may be trailers.
	later := h.Header().Clone()
	defer h.setHeaders(later)
	h.setHeaders(h.header)
	h.outer.WriteHeader(h.status)
	if streaming {
		h.unsent, _ = strconv.ParseInt(h.header.Get("Content-Length"), 10, 64)
	}
	if body := h.body; len(body) > 0 {
		h.body = nil
		// If the caller has gone, the next write fails too.
		_, _ = h.send(body)
	}
}

// judge finishes the scope, and completes the headers for the status. If it has sent a refusal instead, it returns false.
func (h *heldResponse) judge(header http.Header, streaming bool) bool {
	var mustReplace bool
	var verdict error
	if failure, isHidden := h.hiddenFailure(); isHidden {
		_, verdict = concludeFailure(h.scope, failure, streaming)
		mustReplace = true
	} else if h.status < http.StatusBadRequest {
		verdict = concludeSuccess(h.scope, streaming)
		mustReplace = verdict != nil
	} else {
		failure := scope.Failure{How: respondedWith(h.status), IsFault: isFault(h.status)}
		mustReplace, verdict = concludeFailure(h.scope, failure, streaming)
	}
	h.mark(header, h.status >= http.StatusBadRequest, verdict != nil)
	if mustReplace {
		h.refuse(verdict, !streaming && h.bodyMayExplain())
	}
	return !mustReplace
}

// hiddenFailure finds a failure behind a status that the caller would take for a success, and keeps the transaction from committing.
func (h *heldResponse) hiddenFailure() (failure scope.Failure, isHidden bool) {
	s := h.scope
	switch {
	case h.isFromRecovery:
		if !s.HasWritten() || s.MayBeRepeated() {
			return failure, false
		}
		s.RollBackOnly("a recovery answered a panic with a success; respond with an error status")
		return panicFailure, true
	case s.HasPanicked.Load() && h.status < http.StatusMultipleChoices:
		h.isBroken = true
		s.Lose(nil, "the handler panicked, and Gin's recovery left the response a success")
		return panicFailure, true
	// A response that is passed on may tell of another service's write.
	case isRedirectToGet(h.status) && !isSafe(h.request.Method) && !s.HasWritten() && h.header.Get(scope.WrittenHeader) != "1":
		h.isBroken = true
		s.Lose(nil, s.Name+" "+redirectedTooEarly)
		return scope.Failure{How: respondedWith(h.status)}, true
	}
	return failure, false
}

// bodyMayExplain reports whether the handler could know of the failure. After work that was lost or
// left pending, its body only claims a success.
func (h *heldResponse) bodyMayExplain() bool {
	hasCaughtConflict := (h.scope.HasConflict.Load() || len(h.scope.Unreached()) > 0) && h.scope.RollBackReason() == ""
	isAware := h.status >= http.StatusBadRequest || h.scope.IsRollBackOnly() || hasCaughtConflict
	return isAware && !h.isBroken && len(h.body) > 0
}

// isFault reports whether transports commonly retry after the status.
func isFault(status int) bool {
	return status >= http.StatusInternalServerError || status == http.StatusRequestTimeout || status == http.StatusTooManyRequests
}

func (h *heldResponse) mark(header http.Header, isError, isRollBackOnly bool) {
	h.scope.Report(isError, header.Set)
	if isRollBackOnly {
		h.isMarked = true
		header.Set(RollBackOnlyHeader, "1")
	}
}

func (h *heldResponse) refuse(cause error, keepsBody bool) {
	slog.WarnContext(h.request.Context(), "accede: responding with 424", "xid", h.scope.Hex(), "error", cause)
	body := h.body
	h.refusal, h.body = cause, nil
	h.setHeaders(h.before)
	if keepsBody {
		for _, name := range []string{"Content-Type", "Content-Encoding"} {
			if values, isSet := h.header[name]; isSet {
				h.Header()[name] = values
			}
		}
	} else {
		body = []byte(cause.Error() + "\n")
		h.Header().Set("Content-Type", "text/plain; charset=utf-8")
	}
	h.mark(h.Header(), true, true)
	h.Header().Set("X-Content-Type-Options", "nosniff")
	// Complete and flushed, because the handler may go on, or a panic may close the connection.
	h.Header().Set("Content-Length", strconv.Itoa(len(body)))
	h.outer.WriteHeader(http.StatusFailedDependency)
	_, _ = h.outer.Write(body)
	_ = http.NewResponseController(h.outer).Flush()
	h.cancel(cause)
}

func (h *heldResponse) setHeaders(headers http.Header) {
	clear(h.Header())
	maps.Copy(h.Header(), headers)
}

// end is called when the handler has returned, or while it panics.
func (h *heldResponse) end(returned bool) {
	if !returned {
		h.isBroken = true
		h.before.Set("Connection", "close")
		if h.status != 0 || h.released {
			h.scope.Lose(nil, panickedLate)
		}
		if h.status < http.StatusBadRequest && !h.released {
			h.released = true
			if mustReplace, verdict := concludeFailure(h.scope, panicFailure, false); mustReplace || h.status != 0 {
				h.refuse(verdict, false)
			} else {
				// There is no success to take back, so the server or a recovery responds as usual.
				h.mark(h.Header(), true, verdict != nil || !h.scope.MayBeRepeated())
			}
			return
		}
	}
	if !h.released {
		h.release(false)
		return
	}
	if h.refusal != nil {
		return
	}
	if h.scope.HasPanicked.Load() && h.status < http.StatusBadRequest {
		h.scope.Lose(nil, panickedLate)
	}
	if err := concludeSuccess(h.scope, false); err != nil && !h.isMarked {
		h.abort(err, returned)
	} else if len(h.body) > 0 {
		_, _ = h.outer.Write(h.body)
	}
}

// abort keeps a response that was released from looking complete.
func (h *heldResponse) abort(cause error, returned bool) {
	slog.ErrorContext(h.request.Context(), "accede: aborting a streaming response", "xid", h.scope.Hex(), "error", cause)
	h.refusal = cause
	// It is too late to replace the response.
	_, _ = concludeFailure(h.scope, scope.Failure{How: "aborted its response", IsFault: true}, false)
	if h.hijacked != nil {
		h.hijacked.Close()
		return
	}
	// A panic alone would not do, because outer middleware may recover and end the body properly.
	_ = http.NewResponseController(h.outer).SetWriteDeadline(time.Unix(1, 0))
	if returned {
		panic(http.ErrAbortHandler)
	}
}
