// Package accedegrpc carries global transactions through gRPC calls. It is a module of its own, so
// that only its users depend on gRPC.
package accedegrpc

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"

	"accede"
	"accede/internal/scope"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// Server has the interceptors that run each call in the transaction that its metadata names.
// Malformed metadata gives INVALID_ARGUMENT. A success becomes ABORTED where [accede.Middleware] would
// respond with 424, and the trailer has the [accede.RollBackOnlyHeader] where a response would. The
// messages of a stream are not held, because its status comes last.
type Server struct {
	// Strict refuses a call without an XID, except for gRPC's health checks and reflection.
	Strict bool
	// LocalByDefault restores the default inside an interceptor that has NoLocalByDefault.
	LocalByDefault bool
	// NoLocalByDefault leaves a call without an XID unmarked, so that only its writes under [accede.Local] pass.
	NoLocalByDefault bool
	// Client starts calls, rolls back after a failure, and asks for the outcomes that hooks wait for.
	// If it is nil, the default client does.
	Client *accede.Client
}

// The codes that stand for a 5xx.
var faults = []codes.Code{
	codes.Unknown, codes.Internal, codes.Unavailable, codes.DataLoss, codes.DeadlineExceeded, codes.Unimplemented, codes.Canceled,
	codes.ResourceExhausted,
}

// mayBeRetried reports whether a retry policy is likely to name the error's code. An outer interceptor may turn any
// other error into a success, whose confirmation callers expect in the header.
func mayBeRetried(err error) bool {
	s, hasCode := status.FromError(err)
	return hasCode && (s.Code() == codes.Aborted || slices.Contains(faults, s.Code()))
}

// Unary is a [grpc.UnaryServerInterceptor].
func (s Server) Unary(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	var response any
	err := s.serve(ctx, info.FullMethod, func(ctx context.Context) (err error) {
		response, err = handler(ctx, request)
		return err
	})
	if err != nil {
		return nil, err
	}
	return response, nil
}

// Stream is a [grpc.StreamServerInterceptor].
func (s Server) Stream(service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	var excused error
	err := s.serve(stream.Context(), info.FullMethod, func(ctx context.Context) error {
		served := &serverStream{ServerStream: stream, ctx: ctx}
		err := handler(service, served)
		if info.IsServerStream && served.wasOnlyLeft(err) {
			excused = err
			return nil
		}
		return err
	})
	return cmp.Or(excused, err)
}

func (s Server) serve(ctx context.Context, method string, handle func(context.Context) error) (result error) {
	if strings.HasPrefix(method, "/grpc.health.") || strings.HasPrefix(method, "/grpc.reflection.") {
		s.Strict = false
	}
	incoming, _ := metadata.FromIncomingContext(ctx)
	incoming = metadata.Join(metadata.Pairs(":method", http.MethodPost, ":path", method), incoming)
	// From this copy, so that it does not pass Strict: actions are called back only over HTTP.
	incoming.Delete("webhook-id")
	// This stays true if the handler panics, which an outer interceptor may turn into any status.
	isRollBackOnly := len(incoming.Get(accede.Header)) > 0
	var joined *scope.Scope
	var served *confirming
	hasPanicked := true
	defer func() {
		// These only fail if the call is over.
		if joined.HasXID() {
			hasFailed := hasPanicked || result != nil
			// The caller's retry policy applies only to an error without a header.
			if (hasPanicked || mayBeRetried(result)) && joined.IsRepeatHarmless() {
				served.confirm(grpc.SetTrailer)
			}
			served.confirm(grpc.SetHeader)
			joined.Report(hasFailed, func(name, value string) {
				_ = grpc.SetTrailer(ctx, metadata.Pairs(name, value))
			})
			isRollBackOnly = isRollBackOnly && !(hasPanicked && joined.MayBeRepeated())
		}
		if isRollBackOnly || joined.IsRefused() {
			_ = grpc.SetTrailer(ctx, metadata.Pairs(accede.RollBackOnlyHeader, "1"))
		}
	}()
	var failure error
	err := accede.Middleware(s).Serve(ctx, http.Header(incoming), func(ctx context.Context) error {
		if joined = scope.From(ctx); joined.HasXID() {
			joined.Name = "the gRPC call " + method
			served = &confirming{Context: withOnwardCallID(ctx, joined), joined: joined}
			ctx = served
		}
		if failure = handle(ctx); failure == nil {
			return nil
		}
		code := status.Code(failure)
		return scope.Failure{How: "ended with " + code.String(), IsFault: slices.Contains(faults, code)}
	})
	hasPanicked = false
	isRollBackOnly = errors.As(err, new(*accede.IncompleteError))
	switch {
	case err == nil || errors.As(err, new(scope.Failure)):
		return failure
	case errors.As(err, new(*accede.HeaderError)):
		isRollBackOnly = len(incoming.Get(scope.LostHeader)) > 0
		return status.Error(codes.InvalidArgument, err.Error())
	}
	return status.Error(codes.Aborted, err.Error())
}

func withOnwardCallID(ctx context.Context, joined *scope.Scope) context.Context {
	if joined.CallID == "" {
		return ctx
	}
	// This is a copy.
	incoming, _ := metadata.FromIncomingContext(ctx)
	incoming.Set(accede.CallHeader, joined.OnwardCallID())
	return metadata.NewIncomingContext(ctx, incoming)
}

type serverStream struct {
	grpc.ServerStream
	ctx     context.Context
	hasSent atomic.Bool
}

func (s *serverStream) Context() context.Context { return s.ctx }

func (s *serverStream) SendHeader(header metadata.MD) error {
	confirmBeforeSending(s.ctx)
	return s.ServerStream.SendHeader(header)
}

// SendMsg vouches for the local transactions that are open. For later ones, the handler can still
// report an error.
func (s *serverStream) SendMsg(message any) error {
	if current := scope.From(s.ctx); current.HasXID() {
		current.Promise(scope.Now())
	}
	confirmBeforeSending(s.ctx)
	err := s.ServerStream.SendMsg(message)
	if err == nil {
		s.hasSent.Store(true)
	}
	return err
}

// wasOnlyLeft reports whether the handler's error says no more than that the caller has stopped reading.
func (s *serverStream) wasOnlyLeft(err error) bool {
	current := scope.From(s.ctx)
	if !current.HasXID() || current.IsRollBackOnly() || !s.hasSent.Load() || s.ctx.Err() == nil {
		return false
	}
	code := status.Code(err)
	return errors.Is(err, s.ctx.Err()) || code == codes.Canceled || code == codes.DeadlineExceeded || code == codes.Unavailable
}
