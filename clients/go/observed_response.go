package accede

import (
	"context"
	"fmt"
	"net/http"
	"sync/atomic"

	"accede/internal/gin"
	"accede/internal/scope"
	"accede/internal/stack"
)

// observedResponse passes a response on without delay. It notes an error status that a transaction's
// function sets, and tells a caller without an XID of a refused write.
type observedResponse struct {
	http.ResponseWriter
	scope    *scope.Scope
	status   atomic.Int32 // the latest
	declined atomic.Int32 // the same if it is an error that a transaction's function has set, or else zero
}

type responseKey struct{}

func responseOf(ctx context.Context) *observedResponse {
	response, _ := ctx.Value(responseKey{}).(*observedResponse)
	return response
}

func serveObserved(next http.Handler, w http.ResponseWriter, r *http.Request) {
	observed := &observedResponse{ResponseWriter: w, scope: scope.From(r.Context())}
	// For a handler that writes nothing.
	defer observed.mark()
	next.ServeHTTP(observed.withInterfaces(), r.WithContext(context.WithValue(r.Context(), responseKey{}, observed)))
}

var ginObserver = gin.Observer{
	SetsStatus: func(r *http.Request, status int) { responseOf(r.Context()).noteStatus(status) },
	Panics: func(r *http.Request) {
		if response := responseOf(r.Context()); response != nil {
			response.scope.HasPanicked.Store(true)
		}
	},
}

// refusingErrorStatus makes a transaction rollback-only if work writes, responds with an error, and returns nil.
func refusingErrorStatus(work func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		response, s := responseOf(ctx), scope.From(ctx)
		if response == nil {
			return work(ctx)
		}
		before := response.declined.Load()
		err := work(ctx)
		if status := response.declined.Load(); err == nil && status != 0 && status != before && s.HasWritten() {
			s.RollBackOnly(fmt.Sprintf("the function wrote, responded with %d, and returned nil; return an error "+
				"to roll back, or respond after Transaction to keep the writes", status))
		}
		return err
	}
}

func (o *observedResponse) noteStatus(status int) {
	if o == nil || o.status.Swap(int32(status)) == int32(status) {
		return
	}
	// The time alone would blame a transaction that runs in the background while the handler responds.
	if status < http.StatusBadRequest || !stack.Contains("accede.runIn") {
		status = 0
	}
	o.declined.Store(int32(status))
}

func (o *observedResponse) mark() {
	if o.scope.IsRefused() {
		o.Header().Set(RollBackOnlyHeader, "1")
	}
}

func (o *observedResponse) WriteHeader(status int) {
	o.noteStatus(status)
	o.mark()
	o.ResponseWriter.WriteHeader(status)
}

func (o *observedResponse) Write(data []byte) (int, error) {
	o.mark()
	return o.ResponseWriter.Write(data)
}
