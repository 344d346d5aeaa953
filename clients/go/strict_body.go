package accede

import (
	"bytes"
	"io"
	"net/http"
	"sync/atomic"

	"accede/internal/scope"
)

// strictBody notices a streaming service that fails, which can only say so by breaking the body off.
type strictBody struct {
	io.ReadCloser
	call   *scope.Call
	stream *scope.Call // pending until the body ends; nil unless the service may still be at work
	isOver atomic.Bool
}

func watchBody(s *scope.Scope, call *scope.Call, r *http.Request, response *http.Response) {
	body := &strictBody{call: call}
	if !isSafe(methodOf(r)) && isStream(response) {
		body.stream = s.StartLasting("the streaming response to " + callName(r))
	}
	body.ReadCloser, response.Body = response.Body, body
}

// isStream reports whether a middleware would have released the response before its handler returned.
func isStream(response *http.Response) bool {
	if isEventStream(response.Header) || response.ContentLength > maxHeldBytes {
		return true
	}
	// Only reading tells the length. That could block on a service without the middleware, but its success is refused before this.
	if response.ContentLength >= 0 {
		return false
	}
	start, err := io.ReadAll(io.LimitReader(response.Body, maxHeldBytes+1))
	response.Body = &readAhead{response.Body, bytes.NewReader(start), err}
	return err != nil || len(start) > maxHeldBytes
}

func (b *strictBody) Read(buffer []byte) (int, error) {
	n, err := b.ReadCloser.Read(buffer)
	if err != nil && !b.isOver.Swap(true) {
		if err != io.EOF {
			b.call.Fail("broke off in the body of its response")
		}
		if b.stream != nil {
			b.stream.End()
		}
	}
	return n, err
}

func (b *strictBody) Close() error {
	b.isOver.Store(true)
	return b.ReadCloser.Close()
}

// readAhead is a body whose start has been read, perhaps with an error that net/http would not repeat.
type readAhead struct {
	io.ReadCloser
	start *bytes.Reader
	err   error
}

func (b *readAhead) Read(buffer []byte) (int, error) {
	switch {
	case b.start.Len() > 0:
		return b.start.Read(buffer)
	case b.err != nil:
		return 0, b.err
	}
	return b.ReadCloser.Read(buffer)
}
