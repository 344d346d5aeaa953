package tests

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"testing"

	"accede"
	"accede/accedegrpc"

	"github.com/jackc/pgx/v5/pgconn"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	pb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

func isRefusedFor(t *testing.T, reason string, mistake func() error) {
	t.Helper()
	contains(t, fmt.Sprint(mistake()), reason)
}

func inTransaction(t *testing.T, work func(context.Context) error, opts ...accede.Option) func() error {
	return func() error { return accede.Transaction(t.Context(), "checked", work, opts...) }
}

func TestChecksRefuseACallThatDidNotJoin(t *testing.T) {
	plain, joining := startServer(t, echoXID), startServer(t, accede.Handler(echoXID))
	var failure error
	isRefusedFor(t, "without confirming the XID", inTransaction(t, func(ctx context.Context) error {
		_, failure = post(ctx, strictClient, plain)
		return nil
	}))
	contains(t, fmt.Sprint(failure), "add the middleware")
	check(t, inTransaction(t, func(ctx context.Context) error {
		must(strictClient.Do(must(http.NewRequestWithContext(ctx, "GET", plain, nil)))).Body.Close()
		return cmp.Or(errorOf(post(ctx, strictClient, joining)), errorOf(post(accede.Local(ctx), strictClient, plain)))
	})())
}

func TestChecksFindTheXIDInAFoldedHeader(t *testing.T) {
	gateway := startServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header()[accede.JoinedHeader] = []string{"other", "another, " + r.Header.Get(accede.Header)}
		w.Header().Set(accede.CallHeader, r.Header.Get(accede.CallHeader))
	}))
	check(t, inTransaction(t, func(ctx context.Context) error { return errorOf(post(ctx, strictClient, gateway)) })())
}

func TestChecksRefuseAGRPCCallThatDidNotJoin(t *testing.T) {
	respond := func(_ context.Context, send func()) error { send(); return nil }
	joining := pb.NewTestServiceClient(dial(t, accedegrpc.Server{}, accedegrpc.Client{}, respond))
	stripped := pb.NewTestServiceClient(dial(t, accedegrpc.Server{}, accedegrpc.Client{}, respond,
		grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, in, out any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			return invoke(metadata.NewOutgoingContext(ctx, nil), method, in, out, conn, opts...)
		}),
		grpc.WithChainStreamInterceptor(func(
			ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			return open(metadata.NewOutgoingContext(ctx, nil), desc, conn, method, opts...)
		})))
	for _, call := range grpcCalls {
		var code codes.Code
		isRefusedFor(t, "without confirming the XID", inTransaction(t, func(ctx context.Context) error {
			code = status.Code(call(ctx, stripped))
			return nil
		}))
		equal(t, code, codes.FailedPrecondition)
		check(t, inTransaction(t, func(ctx context.Context) error { return call(ctx, joining) })())
	}
}

func TestChecksRefuseAnActionInsideAnOlderLocalTransaction(t *testing.T) {
	actions, _ := newActions(t)
	action := accede.Define(actions, "checked", accede.Action[int, int]{
		Run:    func(context.Context, *accede.Call, int) (int, error) { return 1, nil },
		Cancel: func(context.Context, *accede.Call, int, *int) error { return nil },
	})
	act := func(ctx context.Context) error { return errorOf(action.Call(ctx, 1)) }
	saga := func(ctx context.Context) error {
		return errorOf(accede.RunSaga(ctx, "saga", []accede.Step{action.Step(1)}))
	}
	type work = func(context.Context) error
	global := func(inner work) work {
		return func(ctx context.Context) error { return accede.Transaction(ctx, "order", inner) }
	}
	for _, begin := range []beginner{pgxBeginner(t), sqlBeginner(openWrapped(t, "postgres"))} {
		local := func(inner work) work {
			return func(ctx context.Context) error {
				defer begin(ctx).rollBack()
				return inner(ctx)
			}
		}
		for _, inner := range []work{global(act), global(saga), saga} {
			isRefusedFor(t, "older than the global one", func() error {
				return accede.Middleware{}.Serve(t.Context(), nil, local(inner))
			})
		}
		check(t, accede.Middleware{}.Serve(t.Context(), nil, func(ctx context.Context) error {
			return cmp.Or(local(nothing)(ctx), global(local(act))(ctx))
		}))
	}
}

func TestChecksRefuseAKeyWithoutItsRequest(t *testing.T) {
	isRefusedFor(t, "pass WithRequest", inTransaction(t, nothing, accede.WithKey(rand.Text()), accede.WithoutDatabase()))
	check(t, inTransaction(t, nothing, accede.WithKey(rand.Text()), accede.WithRequest(1), accede.WithoutDatabase())())
}

func TestChecksRefuseToRepeatALenientCall(t *testing.T) {
	url, lenient := startServer(t, echoXID), &http.Client{Transport: accede.LenientTransport(nil)}
	isRefusedFor(t, "would take effect twice", inTransaction(t, func(ctx context.Context) error {
		var conflict error = &pgconn.PgError{Code: "40001"}
		return accede.Retry(ctx, func(ctx context.Context) (err error) {
			must(post(ctx, lenient, url))
			err, conflict = conflict, nil
			return err
		})
	}))
}

func TestChecksRefuseAnUnreadStream(t *testing.T) {
	serving := func(body string) string {
		return startServer(t, accede.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			accede.Transaction(r.Context(), "streams", func(context.Context) error {
				io.WriteString(w, body)
				return nil
			})
		})))
	}
	ignore := func(url string) func() error {
		return inTransaction(t, func(ctx context.Context) error {
			return must(strictClient.Do(must(http.NewRequestWithContext(ctx, "POST", url, nil)))).Body.Close()
		})
	}
	long := serving(overTheLimit)
	isRefusedFor(t, "read each stream to its end", ignore(long))
	check(t, ignore(serving(overTheLimit[:1<<20]))())
	check(t, inTransaction(t, func(ctx context.Context) error {
		got, err := post(ctx, strictClient, long)
		equal(t, got.text == overTheLimit, true)
		return err
	})())
}
