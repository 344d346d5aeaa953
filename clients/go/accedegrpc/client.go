package accedegrpc

import (
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"

	"accede"
	"accede/internal/scope"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// Client has the interceptors that send the XID and deadline of each call's context. They are strict:
// a call that does not end with OK makes the transaction roll back, even if the application ignores
// its error. So does a stream that has not been read to its end.
//
// Put an interceptor that retries after these, so that only its last attempt counts.
type Client struct {
	// Allow lists the codes that do not make the transaction roll back.
	Allow []codes.Code
	// Lenient only sends the metadata, and leaves failures to the application.
	Lenient bool
}

// Unary is a [grpc.UnaryClientInterceptor].
func (c Client) Unary(
	ctx context.Context, method string, request, response any, conn *grpc.ClientConn,
	invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	end := c.start(ctx, method)
	err := invoke(withMetadata(ctx), method, request, response, conn, opts...)
	end(err)
	return err
}

// Stream is a [grpc.StreamClientInterceptor].
func (c Client) Stream(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	end := c.start(ctx, method)
	stream, err := open(withMetadata(ctx), desc, conn, method, opts...)
	if err != nil {
		end(err)
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { end(status.FromContextError(ctx.Err()).Err()) })
	return clientStream{stream, desc.ServerStreams, func(err error) {
		stop()
		end(err)
	}}, nil
}

// start returns the function that takes the call's result. Only the first result counts.
func (c Client) start(ctx context.Context, method string) func(error) {
	s := scope.From(ctx)
	if c.Lenient || !s.HasXID() {
		return func(error) {}
	}
	call := s.StartCall("the gRPC call " + method)
	var once sync.Once
	return func(err error) {
		once.Do(func() {
			if code := status.Code(err); code != codes.OK && !slices.Contains(c.Allow, code) {
				call.Fail("ended with " + code.String())
			}
			call.End()
		})
	}
}

func withMetadata(ctx context.Context) context.Context {
	// This is a copy.
	outgoing, ok := metadata.FromOutgoingContext(ctx)
	if !ok {
		outgoing = metadata.MD{}
	}
	accede.SetHeaders(ctx, http.Header(outgoing))
	lowercase := make(metadata.MD, len(outgoing))
	for name, values := range outgoing {
		lowercase[strings.ToLower(name)] = values
	}
	return metadata.NewOutgoingContext(ctx, lowercase)
}

type clientStream struct {
	grpc.ClientStream
	hasManyResponses bool
	end              func(error)
}

func (s clientStream) SendMsg(message any) error {
	err := s.ClientStream.SendMsg(message)
	// After io.EOF, RecvMsg has the status.
	if err != nil && err != io.EOF {
		s.end(err)
	}
	return err
}

func (s clientStream) RecvMsg(message any) error {
	err := s.ClientStream.RecvMsg(message)
	if err == io.EOF {
		s.end(nil)
	} else if err != nil || !s.hasManyResponses {
		s.end(err)
	}
	return err
}
