package accede

import (
	"io"
	"net/http"
	"time"
)

// withInterfaces adds Flush, Hijack and Push only if the outer writer has them, because handlers
// test for those to choose how they respond. The other optional methods are always there.
func (o *observedResponse) withInterfaces() http.ResponseWriter {
	_, canFlush := o.ResponseWriter.(http.Flusher)
	hijacker, canHijack := o.ResponseWriter.(http.Hijacker)
	pusher, canPush := o.ResponseWriter.(http.Pusher)
	switch {
	case canFlush && canHijack && canPush:
		return &struct {
			flushingResponse
			http.Hijacker
			http.Pusher
		}{flushingResponse{o}, hijacker, pusher}
	case canFlush && canHijack:
		return &struct {
			flushingResponse
			http.Hijacker
		}{flushingResponse{o}, hijacker}
	case canFlush && canPush:
		return &struct {
			flushingResponse
			http.Pusher
		}{flushingResponse{o}, pusher}
	case canFlush:
		return flushingResponse{o}
	case canHijack && canPush:
		return &struct {
			*observedResponse
			http.Hijacker
			http.Pusher
		}{o, hijacker, pusher}
	case canHijack:
		return &struct {
			*observedResponse
			http.Hijacker
		}{o, hijacker}
	case canPush:
		return &struct {
			*observedResponse
			http.Pusher
		}{o, pusher}
	}
	return o
}

type flushingResponse struct{ *observedResponse }

func (f flushingResponse) Flush() { _ = f.FlushError() }

func (o *observedResponse) Unwrap() http.ResponseWriter { return o.ResponseWriter }

func (o *observedResponse) WriteString(text string) (int, error) {
	o.mark()
	return io.WriteString(o.ResponseWriter, text)
}

func (o *observedResponse) ReadFrom(source io.Reader) (int64, error) {
	o.mark()
	if outer, ok := o.ResponseWriter.(io.ReaderFrom); ok {
		return outer.ReadFrom(source)
	}
	return io.Copy(o.ResponseWriter, source)
}

func (o *observedResponse) FlushError() error {
	o.mark()
	return http.NewResponseController(o.ResponseWriter).Flush()
}

func (o *observedResponse) SetReadDeadline(deadline time.Time) error {
	return http.NewResponseController(o.ResponseWriter).SetReadDeadline(deadline)
}

func (o *observedResponse) SetWriteDeadline(deadline time.Time) error {
	return http.NewResponseController(o.ResponseWriter).SetWriteDeadline(deadline)
}

func (o *observedResponse) EnableFullDuplex() error {
	return http.NewResponseController(o.ResponseWriter).EnableFullDuplex()
}

// CloseNotify is deprecated in net/http, but Gin's Stream needs it.
func (o *observedResponse) CloseNotify() <-chan bool {
	if notifier, ok := o.ResponseWriter.(interface{ CloseNotify() <-chan bool }); ok {
		return notifier.CloseNotify()
	}
	return nil
}
