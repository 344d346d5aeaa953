// Package gin shows the middleware what Gin hides from it: a panic, and a status that has no body yet.
//
// Gin has no hook for routes that exist already, and this module must not import it. So this package
// uses reflection to add a handler to each route.
package gin

import (
	"io"
	"log/slog"
	"net/http"
	"reflect"
	"runtime"
	"strings"
	"sync"
)

// Gin cannot abort a longer chain of handlers.
const maxHandlers = 62

// Observer sees the requests of an engine.
type Observer struct {
	SetsStatus func(r *http.Request, status int)
	Panics     func(r *http.Request)
}

// Several middlewares may share an engine.
var changing sync.Mutex

// Observe does nothing unless the handler is a *gin.Engine. It skips the routes that it has seen before.
func (o Observer) Observe(handler http.Handler) {
	engine := reflect.ValueOf(handler)
	if !engine.IsValid() || engine.Type().String() != "*gin.Engine" {
		return
	}
	changing.Lock()
	defer changing.Unlock()
	defer func() {
		if cause := recover(); cause != nil {
			slog.Error("accede: cannot notice panics in this version of Gin; upgrade this package", "error", cause)
		}
	}()
	for _, tree := range engine.Elem().FieldByName("trees").Seq2() {
		o.observeNode(tree.FieldByName("root").Elem())
	}
	o.observeChain(engine.Elem().FieldByName("allNoRoute"))
}

func (o Observer) observeNode(node reflect.Value) {
	for _, child := range node.FieldByName("children").Seq2() {
		o.observeNode(child.Elem())
	}
	o.observeChain(node.FieldByName("handlers"))
}

// observeChain puts the observer before the route's own handler, and after each recovery. It also
// comes first, so that all handlers see the same writer.
func (o Observer) observeChain(field reflect.Value) {
	chain := reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem()
	observer := reflect.MakeFunc(chain.Type().Elem(), o.serve)
	var handlers []reflect.Value
	followsRecovery := false
	for at, handler := range chain.Seq2() {
		if handler.Pointer() == observer.Pointer() {
			return
		}
		if at.Int() == 0 || followsRecovery || int(at.Int()) == chain.Len()-1 {
			handlers = append(handlers, observer)
		}
		handlers = append(handlers, handler)
		followsRecovery = strings.Contains(runtime.FuncForPC(handler.Pointer()).Name(), "Recover")
	}
	if len(handlers) > 0 && len(handlers) <= maxHandlers {
		chain.Set(reflect.Append(reflect.Zero(chain.Type()), handlers...))
	}
}

// serve is a gin.HandlerFunc.
func (o Observer) serve(arguments []reflect.Value) []reflect.Value {
	context := arguments[0]
	request := context.Elem().FieldByName("Request").Interface().(*http.Request)
	field := context.Elem().FieldByName("Writer")
	// The application may assert the type of a writer of its own.
	if inner, ok := field.Interface().(responseWriter); ok && field.Elem().Type().String() == "*gin.responseWriter" {
		if observed := reflect.ValueOf(&observedWriter{inner, o, request}); observed.Type().Implements(field.Type()) {
			field.Set(observed)
		}
	}
	// Without recover, so that a panic keeps its stack.
	returned := false
	defer func() {
		if !returned {
			o.Panics(request)
		}
	}()
	context.Interface().(interface{ Next() }).Next()
	returned = true
	return nil
}

// responseWriter has the methods of gin.ResponseWriter.
type responseWriter interface {
	http.ResponseWriter
	http.Hijacker
	http.Flusher
	io.StringWriter
	CloseNotify() <-chan bool
	Pusher() http.Pusher
	Size() int
	Status() int
	WriteHeaderNow()
	Written() bool
}

// observedWriter is used as a pointer, because middleware may compare writers, or use them as keys.
type observedWriter struct {
	responseWriter
	observer Observer
	request  *http.Request
}

func (w *observedWriter) WriteHeader(status int) {
	w.responseWriter.WriteHeader(status)
	w.observer.SetsStatus(w.request, status)
}

func (w *observedWriter) Unwrap() http.ResponseWriter { return w.responseWriter }
