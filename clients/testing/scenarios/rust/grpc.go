// Gives the Go package's scenario service the gRPC method of tests/scenarios/src/grpc.rs, and lets it call
// grpc:// URLs. The script beside this file adds it to that service's build.

package main

import (
	"context"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"

	"accede/accedegrpc"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

var codeOfStatus = map[int]codes.Code{
	http.StatusOK:                  codes.OK,
	http.StatusNotFound:            codes.NotFound,
	http.StatusInternalServerError: codes.Internal,
	http.StatusServiceUnavailable:  codes.Unavailable,
}

func init() {
	client.Transport = byScheme{client.Transport}
	server := grpc.NewServer(grpc.UnaryInterceptor(accedegrpc.Server{}.Unary))
	server.RegisterService(&grpc.ServiceDesc{
		ServiceName: "scenarios.Steps",
		Methods:     []grpc.MethodDesc{{MethodName: "Run", Handler: unary}},
	}, nil)
	listener, err := net.Listen("tcp", "127.0.0.1:"+os.Getenv("GRPC_PORT"))
	if err != nil {
		log.Fatal(err)
	}
	go server.Serve(listener)
}

const method = "/scenarios.Steps/Run"

func unary(_ any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
	steps := new(wrapperspb.StringValue)
	if err := decode(steps); err != nil {
		return nil, err
	}
	return intercept(ctx, steps, &grpc.UnaryServerInfo{FullMethod: method}, func(ctx context.Context, _ any) (any, error) {
		response := httptest.NewRecorder()
		request := httptest.NewRequestWithContext(ctx, http.MethodPost, "/run", strings.NewReader(steps.Value))
		if err := runSteps(response, request); err != nil {
			return nil, err
		}
		answer := response.Body.String()
		return wrapperspb.String(answer), status.Error(codeOfStatus[response.Code], answer)
	})
}

// byScheme sends the requests for grpc:// URLs through the strict interceptor instead of the strict transport.
type byScheme struct{ http http.RoundTripper }

func (b byScheme) RoundTrip(request *http.Request) (*http.Response, error) {
	if request.URL.Scheme != "grpc" {
		return b.http.RoundTrip(request)
	}
	steps, err := io.ReadAll(request.Body)
	if err != nil {
		return nil, err
	}
	conn, err := grpc.NewClient("passthrough:///"+request.URL.Host, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithUnaryInterceptor(accedegrpc.Client{Allow: []codes.Code{codes.NotFound}}.Unary))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	err = conn.Invoke(request.Context(), method, wrapperspb.String(string(steps)), new(wrapperspb.StringValue))
	if err != nil && status.Code(err) != codes.NotFound {
		return nil, err
	}
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}
