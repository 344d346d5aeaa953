package accedegrpc

import (
	"context"
	"runtime"
	"slices"
	"strings"
	"sync"

	"accede/internal/scope"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// The functions of gRPC that take a call's stream from its context, but neither set nor send its header.
var headerless = []string{"SetTrailer", "Method", "SetSendCompressor", "ClientSupportedCompressors"}

// confirming is the context of a handler under an XID. It sets the header that confirms the XID as late as possible,
// because gRPC sends a header that is set even before an error, and the caller's retry policy then no longer applies.
type confirming struct {
	context.Context
	joined *scope.Scope
	once   sync.Once
}

// confirm takes [grpc.SetHeader] or [grpc.SetTrailer]. Only the first call counts.
func (c *confirming) confirm(set func(context.Context, metadata.MD) error) {
	c.once.Do(func() {
		// This only fails if the call is over, or an outer interceptor has sent the header.
		c.joined.Confirm(func(name, value string) { _ = set(c.Context, metadata.Pairs(name, value)) })
	})
}

// Value confirms before the handler can send the header with [grpc.SendHeader]. It cannot return a wrapper of the
// stream instead, because [grpc.SetSendCompressor] accepts only gRPC's own type.
func (c *confirming) Value(key any) any {
	value := c.Context.Value(key)
	if _, isStream := value.(grpc.ServerTransportStream); isStream && !isCalledByHeaderless() {
		c.confirm(grpc.SetHeader)
	}
	return value
}

func isCalledByHeaderless() bool {
	callers := make([]uintptr, 32)
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers)])
	for {
		frame, hasMore := frames.Next()
		name, isOfGRPC := strings.CutPrefix(frame.Function, "google.golang.org/grpc.")
		if isOfGRPC && slices.Contains(headerless, name) {
			return true
		} else if !hasMore {
			return false
		}
	}
}

// confirmBeforeSending precedes whatever sends the header of a stream.
func confirmBeforeSending(ctx context.Context) {
	if c, isJoined := ctx.(*confirming); isJoined {
		c.confirm(grpc.SetHeader)
	}
}
