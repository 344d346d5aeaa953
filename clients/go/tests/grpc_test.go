package tests

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"

	"accede"
	"accede/accedegrpc"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	pb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// grpcService runs handle for each kind of call. A stream sends its response when handle says so.
type grpcService struct {
	pb.UnimplementedTestServiceServer
	handle func(ctx context.Context, respond func()) error
}

func (s grpcService) EmptyCall(ctx context.Context, _ *pb.Empty) (*pb.Empty, error) {
	return &pb.Empty{}, s.handle(ctx, func() {})
}

func (s grpcService) StreamingInputCall(stream pb.TestService_StreamingInputCallServer) error {
	return s.handle(stream.Context(), func() { stream.SendAndClose(&pb.StreamingInputCallResponse{}) })
}

func (s grpcService) FullDuplexCall(stream pb.TestService_FullDuplexCallServer) error {
	return s.handle(stream.Context(), func() { stream.Send(&pb.StreamingOutputCallResponse{}) })
}

func dial(
	t *testing.T, inbound accedegrpc.Server, outbound accedegrpc.Client, handle func(context.Context, func()) error, more ...grpc.DialOption,
) *grpc.ClientConn {
	server := grpc.NewServer(grpc.ChainUnaryInterceptor(inbound.Unary), grpc.ChainStreamInterceptor(inbound.Stream))
	pb.RegisterTestServiceServer(server, grpcService{handle: handle})
	grpc_health_v1.RegisterHealthServer(server, health.NewServer())
	return connectGRPC(t, server, outbound, more...)
}

func connectGRPC(t *testing.T, server *grpc.Server, outbound accedegrpc.Client, more ...grpc.DialOption) *grpc.ClientConn {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	opts := []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithChainUnaryInterceptor(outbound.Unary), grpc.WithChainStreamInterceptor(outbound.Stream)}
	conn := must(grpc.NewClient("passthrough:///"+listener.Addr().String(), append(opts, more...)...))
	t.Cleanup(func() { conn.Close() })
	return conn
}

var grpcCalls = map[string]func(context.Context, pb.TestServiceClient) error{
	"unary": func(ctx context.Context, client pb.TestServiceClient) error {
		return errorOf(client.EmptyCall(ctx, &pb.Empty{}))
	},
	"client stream": func(ctx context.Context, client pb.TestServiceClient) error {
		stream, err := client.StreamingInputCall(ctx)
		if err != nil {
			return err
		}
		return errorOf(stream.CloseAndRecv())
	},
	"both streams": func(ctx context.Context, client pb.TestServiceClient) error {
		stream, err := client.FullDuplexCall(ctx)
		for err == nil {
			_, err = stream.Recv()
		}
		if err == io.EOF {
			return nil
		}
		return err
	},
}

func TestGRPCSuccessMeansThatTheWorkIsInTheTransaction(t *testing.T) {
	begin := pgxBeginner(t)
	for name, call := range grpcCalls {
		t.Run(name, func(t *testing.T) {
			rows := newCustomers(t)
			run := func(outbound accedegrpc.Client, row string, end func(openTx) error) (code codes.Code, err error) {
				conn := dial(t, accedegrpc.Server{Strict: true}, outbound, func(ctx context.Context, respond func()) error {
					tx := begin(context.WithoutCancel(ctx))
					t.Cleanup(func() { tx.rollBack() })
					if row != "" {
						tx.exec(ctx, insert, rows.email(row))
					}
					respond()
					return end(tx)
				})
				err = accede.Transaction(t.Context(), "grpc", func(ctx context.Context) error {
					ctx = metadata.AppendToOutgoingContext(ctx, joining(someXID)...)
					code = status.Code(call(ctx, pb.NewTestServiceClient(conn)))
					return nil
				})
				return code, err
			}
			check(t, errorOf(run(accedegrpc.Client{}, "kept", func(tx openTx) error { return tx.commit() })))

			code, err := run(accedegrpc.Client{}, "open", func(openTx) error { return nil })
			equal(t, code, codes.Aborted)
			rolledBack(t, err, "ended with Aborted")

			notFound := func(tx openTx) error { tx.rollBack(); return status.Error(codes.NotFound, "") }
			rolledBack(t, errorOf(run(accedegrpc.Client{}, "", notFound)), "ended with NotFound")
			check(t, errorOf(run(accedegrpc.Client{Allow: []codes.Code{codes.NotFound}}, "", notFound)))
			check(t, errorOf(run(accedegrpc.Client{Lenient: true}, "", notFound)))
			if name != "unary" {
				rolledBack(t, errorOf(run(accedegrpc.Client{}, "gone", func(tx openTx) error { return tx.rollBack() })), "Aborted")
			}
			rows.expect("kept")
		})
	}
}

func TestGRPCCallWithoutAnXID(t *testing.T) {
	pool, rows := openPool(t, poolConfig(1)), newCustomers(t)
	write := func(ctx context.Context, _ func()) error { return errorOf(pool.Exec(ctx, insert, rows.email("local"))) }
	strict := dial(t, accedegrpc.Server{Strict: true}, accedegrpc.Client{}, write)
	for _, call := range grpcCalls {
		equal(t, status.Code(call(t.Context(), pb.NewTestServiceClient(strict))), codes.InvalidArgument)
	}
	newActions(t) // they are called back only over HTTP
	callback := metadata.AppendToOutgoingContext(t.Context(), "webhook-id", someXID+"-3-run")
	equal(t, status.Code(grpcCalls["unary"](callback, pb.NewTestServiceClient(strict))), codes.InvalidArgument)
	must(grpc_health_v1.NewHealthClient(strict).Check(t.Context(), &grpc_health_v1.HealthCheckRequest{}))

	ordinary := pb.NewTestServiceClient(dial(t, accedegrpc.Server{}, accedegrpc.Client{}, write))
	malformed := metadata.AppendToOutgoingContext(t.Context(), accede.Header, "7")
	equal(t, status.Code(grpcCalls["unary"](malformed, ordinary)), codes.InvalidArgument)
	check(t, accede.Transaction(t.Context(), "victim", func(ctx context.Context) error {
		guessed := metadata.AppendToOutgoingContext(t.Context(), accede.Header, accede.CurrentXID(ctx).String())
		contains(t, as[error](t, grpcCalls["unary"](guessed, ordinary)).Error(), accede.ProofHeader)
		return nil
	}))
	for _, call := range grpcCalls {
		contains(t, as[error](t, call(t.Context(), ordinary)).Error(), "0A000")
	}
	check(t, grpcCalls["unary"](accede.Local(t.Context()), ordinary))
	rows.expect("local")
}

func TestGRPCStreamThatIsNotReadToItsEndRollsBack(t *testing.T) {
	client := pb.NewTestServiceClient(dial(t, accedegrpc.Server{}, accedegrpc.Client{}, func(_ context.Context, respond func()) error {
		respond()
		return nil
	}))
	rolledBack(t, accede.Transaction(t.Context(), "hurries", func(ctx context.Context) error {
		return errorOf(must(client.FullDuplexCall(ctx)).Recv())
	}), "FullDuplexCall was still in flight")
}

func TestGRPCAllowedCodeHidesNeitherRollbackOnlyNorAnUnknownResult(t *testing.T) {
	outbound := accedegrpc.Client{Allow: []codes.Code{codes.NotFound, codes.Aborted, codes.Canceled}}
	for name, call := range grpcCalls {
		t.Run(name, func(t *testing.T) {
			run := func(want codes.Code, handle func(ctx context.Context, cancelCall func()) error) error {
				return accede.Transaction(t.Context(), "allows", func(ctx context.Context) error {
					ctx, cancel := context.WithCancel(ctx)
					defer cancel()
					conn := dial(t, accedegrpc.Server{}, outbound, func(ctx context.Context, _ func()) error { return handle(ctx, cancel) })
					equal(t, status.Code(call(ctx, pb.NewTestServiceClient(conn))), want)
					return nil
				})
			}
			rolledBack(t, run(codes.NotFound, func(ctx context.Context, _ func()) error {
				accede.RollBackOnly(ctx, "asked")
				return status.Error(codes.NotFound, "")
			}), "NotFound and requested a rollback")
			rolledBack(t, run(codes.Aborted, func(ctx context.Context, _ func()) error {
				return accede.RollBackOnly(ctx, "asked")
			}), "Aborted and requested a rollback")
			rolledBack(t, run(codes.Canceled, func(ctx context.Context, cancelCall func()) error {
				cancelCall()
				<-ctx.Done()
				return nil
			}), "Canceled")
		})
	}
}

func TestGRPCCallFromAFinishedScopeIsNotSent(t *testing.T) {
	client := pb.NewTestServiceClient(dial(t, accedegrpc.Server{}, accedegrpc.Client{}, func(context.Context, func()) error {
		t.Error("the call was sent")
		return nil
	}))
	for _, call := range grpcCalls {
		err := call(finished(t), client)
		equal(t, status.Code(err), codes.FailedPrecondition)
		contains(t, err.Error(), "has ended")
	}
}

func TestGRPCLenientClientHonorsRollbackOnly(t *testing.T) {
	client := pb.NewTestServiceClient(dial(t, accedegrpc.Server{}, accedegrpc.Client{Lenient: true}, func(ctx context.Context, _ func()) error {
		return accede.RollBackOnly(ctx, "asked")
	}))
	for _, call := range grpcCalls {
		rolledBack(t, accede.Transaction(t.Context(), "lenient", func(ctx context.Context) error {
			call(ctx, client)
			return nil
		}), "requested a rollback")
	}
}

func TestGRPCRetryPolicyRepeatsOnlyACallThatHadNoEffect(t *testing.T) {
	policy := grpc.WithDefaultServiceConfig(`{"methodConfig": [{"name": [{}], "retryPolicy": {"maxAttempts": 2,
		"initialBackoff": "0.001s", "maxBackoff": "0.001s", "backoffMultiplier": 1, "retryableStatusCodes": ["UNAVAILABLE"]}}]}`)
	for name, call := range grpcCalls {
		t.Run(name, func(t *testing.T) {
			run := func(first func(context.Context)) (int32, error) {
				var attempts atomic.Int32
				conn := dial(t, accedegrpc.Server{}, accedegrpc.Client{}, func(ctx context.Context, respond func()) error {
					if attempts.Add(1) == 1 {
						first(ctx)
						return status.Error(codes.Unavailable, "")
					}
					respond()
					return nil
				}, policy)
				err := accede.Transaction(t.Context(), "retries", func(ctx context.Context) error {
					return call(ctx, pb.NewTestServiceClient(conn))
				})
				return attempts.Load(), err
			}
			attempts, err := run(func(ctx context.Context) { grpc.SetTrailer(ctx, metadata.Pairs("cause", "busy")) })
			check(t, err)
			equal(t, attempts, 2)
			attempts, err = run(func(ctx context.Context) { accede.AfterCommit(ctx, nothing) })
			equal(t, status.Code(err), codes.Unavailable)
			equal(t, attempts, 1)
		})
	}
}

func TestGRPCHandlerMaySendItsOwnHeader(t *testing.T) {
	conn := dial(t, accedegrpc.Server{}, accedegrpc.Client{}, func(ctx context.Context, respond func()) error {
		defer respond()
		return cmp.Or(grpc.SetSendCompressor(ctx, "identity"), grpc.SendHeader(ctx, metadata.Pairs("shop", "open")))
	})
	for _, call := range grpcCalls {
		check(t, accede.Transaction(t.Context(), "greets", func(ctx context.Context) error {
			return call(ctx, pb.NewTestServiceClient(conn))
		}))
	}
}

func TestGRPCOuterInterceptorMayTurnAnErrorIntoASuccess(t *testing.T) {
	forgive := func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
		next(ctx, request)
		return &pb.Empty{}, nil
	}
	// Older callers look only at the header.
	for failure, inHeader := range map[error]int{
		errors.New("no rows"): 1, status.Error(codes.NotFound, ""): 1, status.Error(codes.Unavailable, ""): 0,
	} {
		server := grpc.NewServer(grpc.ChainUnaryInterceptor(forgive, accedegrpc.Server{}.Unary))
		pb.RegisterTestServiceServer(server, grpcService{handle: func(context.Context, func()) error { return failure }})
		var header metadata.MD
		check(t, accede.Transaction(t.Context(), "forgives", func(ctx context.Context) error {
			client := pb.NewTestServiceClient(connectGRPC(t, server, accedegrpc.Client{}))
			return errorOf(client.EmptyCall(ctx, &pb.Empty{}, grpc.Header(&header)))
		}))
		equal(t, len(header.Get(accede.JoinedHeader)), inHeader)
	}
}
