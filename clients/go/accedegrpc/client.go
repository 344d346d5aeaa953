package accedegrpc

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"

	"accede"
	"accede/internal/process"
	"accede/internal/scope"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// Client has the interceptors that send the XID and deadline of each call's context. They are strict:
// a call that does not end with OK makes the transaction roll back, even if the application ignores
// its error. So does a stream that has not been read to its end. Once the function has returned or the
// request has been answered, they refuse every call with FAILED_PRECONDITION, unless it has waited for a commit.
//
// A success without the [accede.JoinedHeader] or the [accede.CallHeader] becomes FAILED_PRECONDITION too.
//
// A later interceptor may retry after a code that counts as a 5xx, such as UNAVAILABLE or RESOURCE_EXHAUSTED but
// not ABORTED, because a server that sends one after a write rolls the transaction back itself.
type Client struct {
	// Allow lists the codes that do not make the transaction roll back, unless the server requests that.
	// It has no effect on CANCELED, DEADLINE_EXCEEDED and UNAVAILABLE.
	Allow []codes.Code
	// Lenient leaves failures to the application, unless the server requests a rollback.
	// `accede status --safety` lists a process that uses it.
	Lenient bool
}

// The client reports these itself when it has no answer, so the server may have done half of its work.
var unanswered = []codes.Code{codes.Canceled, codes.DeadlineExceeded, codes.Unavailable}

// Unary is a [grpc.UnaryClientInterceptor].
func (c Client) Unary(
	ctx context.Context, method string, request, response any, conn *grpc.ClientConn,
	invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	ctx, end, err := c.start(ctx, method)
	if err != nil {
		return err
	}
	var header, trailer metadata.MD
	opts = append(slices.Clip(opts), grpc.Header(&header), grpc.Trailer(&trailer))
	err = invoke(ctx, method, request, response, conn, opts...)
	return cmp.Or(end(err, header, trailer), err)
}

// Stream is a [grpc.StreamClientInterceptor].
func (c Client) Stream(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	ctx, end, err := c.start(ctx, method)
	if err != nil {
		return nil, err
	}
	stream, err := open(ctx, desc, conn, method, opts...)
	if err != nil {
		end(err, nil, nil)
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { end(status.FromContextError(ctx.Err()).Err(), nil, nil) })
	return clientStream{stream, desc.ServerStreams, func(err error, header, trailer metadata.MD) error {
		stop()
		return end(err, header, trailer)
	}}, nil
}

// ender takes the result of a call, and returns an error if it refuses a success. Only the first result counts.
type ender func(err error, header, trailer metadata.MD) error

// start returns the context with which to send the call.
func (c Client) start(ctx context.Context, method string) (context.Context, ender, error) {
	if c.Lenient {
		process.OptOut("Lenient:true")
	}
	if err := scope.Await(ctx); err != nil {
		return nil, nil, status.FromContextError(err).Err()
	}
	s := scope.From(ctx)
	if !s.HasXID() {
		return c.withMetadata(ctx), func(_ error, _, trailer metadata.MD) error {
			if len(trailer.Get(accede.RollBackOnlyHeader)) > 0 {
				s.NoteRefusal()
			}
			return nil
		}, nil
	}
	name := "the gRPC call " + method
	call := s.LenientCall(name)
	if c.Lenient {
		scope.AttemptOf(ctx).CallLenientlyIn(s)
	} else {
		var err error
		if call, err = s.StartCall(name, true); err != nil {
			return nil, nil, status.Error(codes.FailedPrecondition, err.Error())
		}
		scope.AttemptOf(ctx).ActIn(s)
	}
	answered := s.NoteCall(true)
	outgoing, _ := metadata.FromOutgoingContext(ctx)
	callID, sent := s.IdentifyCall(outgoing.Get(accede.CallHeader))
	if ctx = c.withMetadata(ctx); callID != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, accede.CallHeader, callID)
	}
	var once sync.Once
	return ctx, func(err error, header, trailer metadata.MD) (refusal error) {
		once.Do(func() {
			sent()
			code := status.Code(err)
			how, both := "ended with "+code.String(), metadata.Join(header, trailer)
			answered(both.Get)
			isAcceptable := c.Lenient || code == codes.OK || (slices.Contains(c.Allow, code) && !slices.Contains(unanswered, code))
			call.Answered(how, isAcceptable, len(trailer.Get(accede.RollBackOnlyHeader)) > 0)
			if code == codes.OK && !c.Lenient {
				if err := call.CheckJoined(callID, both.Get); err != nil {
					refusal = status.Error(codes.FailedPrecondition, err.Error())
				}
			} else if isAcceptable && !c.Lenient {
				call.CheckAllowed(how, both.Get(scope.WrittenHeader))
			}
			call.End()
		})
		return refusal
	}, nil
}

func (c Client) withMetadata(ctx context.Context) context.Context {
	// This is a copy.
	outgoing, ok := metadata.FromOutgoingContext(ctx)
	if !ok {
		outgoing = metadata.MD{}
	}
	accede.SetHeaders(ctx, http.Header(outgoing))
	if s := scope.From(ctx); s.HasLostXID() || (!c.Lenient && s.MayHaveLostXID()) {
		outgoing.Set(scope.LostHeader, scope.LostValue)
	}
	lowercase := make(metadata.MD, len(outgoing))
	for name, values := range outgoing {
		lowercase[strings.ToLower(name)] = values
	}
	return metadata.NewOutgoingContext(ctx, lowercase)
}

type clientStream struct {
	grpc.ClientStream
	hasManyResponses bool
	end              ender
}

func (s clientStream) SendMsg(message any) error {
	err := s.ClientStream.SendMsg(message)
	// After io.EOF, RecvMsg has the status.
	if err != nil && err != io.EOF {
		s.end(err, nil, nil)
	}
	return err
}

func (s clientStream) RecvMsg(message any) error {
	err := s.ClientStream.RecvMsg(message)
	if err == nil && s.hasManyResponses {
		return nil
	}
	// The call has ended, so this does not block.
	header, _ := s.Header()
	result := err
	if err == io.EOF {
		result = nil
	}
	return cmp.Or(s.end(result, header, s.Trailer()), err)
}
