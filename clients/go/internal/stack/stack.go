// Package stack tells where a call comes from, which neither a context nor a ResponseWriter shows.
package stack

import (
	"bytes"
	"runtime"
)

// Contains reports whether the goroutine is inside the function with this qualified name.
func Contains(function string) bool {
	callers := make([]uintptr, 256)
	frames := runtime.CallersFrames(callers[:runtime.Callers(2, callers)])
	for {
		if frame, hasMore := frames.Next(); frame.Function == function || !hasMore {
			return frame.Function == function
		}
	}
}

// Goroutine returns a text that no other goroutine gets. It takes some microseconds.
func Goroutine() string {
	header := make([]byte, 32)
	name, _, _ := bytes.Cut(header[:runtime.Stack(header, false)], []byte("["))
	return string(name)
}
