package tests

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"accede"
	"accede/accedegrpc"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	pb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

var callID = regexp.MustCompile("^[0-9a-f]{16}$")

func leaveHook(ctx context.Context) error { return accede.AfterCommit(ctx, nothing) }

func TestEachCallGetsANewID(t *testing.T) {
	address := startServer(t, accede.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, strings.Join(r.Header.Values(accede.CallHeader), ","))
	})))
	for _, transport := range []http.RoundTripper{
		accede.Transport(nil), accede.LenientTransport(nil), accede.StrictTransport(accede.Transport(nil)),
	} {
		request := must(http.NewRequest("POST", address, nil))
		request.Header[accede.CallHeader] = []string{"forwarded"}
		send := func(ctx context.Context, method string) string {
			request.Method = method
			response := must(transport.RoundTrip(request.WithContext(ctx)))
			defer response.Body.Close()
			request = response.Request
			return string(must(io.ReadAll(response.Body)))
		}
		check(t, inTransaction(t, func(ctx context.Context) error {
			first, second := send(ctx, "POST"), send(ctx, "POST")
			equal(t, callID.MatchString(first) && callID.MatchString(second) && first != second, true)
			equal(t, send(accede.Local(ctx), "POST"), "")
			equal(t, callID.MatchString(send(ctx, "GET")), true)
			return nil
		})())
	}
}

// net/http repeats a request with an Idempotency-Key if a connection that it has reused breaks.
func TestHiddenRetryOfNetHTTPPassesOnlyIfNothingWasWritten(t *testing.T) {
	run := func(work func(context.Context) error) (int32, error) {
		var arrivals, runs atomic.Int32
		handler := accede.Handler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			runs.Add(1)
			work(r.Context())
		}))
		address := startServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch arrivals.Add(1) {
			case 1:
			case 2:
				handler.ServeHTTP(httptest.NewRecorder(), r)
				panic(http.ErrAbortHandler)
			default:
				handler.ServeHTTP(w, r)
			}
		}))
		client := &http.Client{Transport: accede.Transport(nil)}
		must(post(accede.Local(t.Context()), client, address))
		err := inTransaction(t, func(ctx context.Context) error {
			request := must(http.NewRequestWithContext(ctx, "POST", address, nil))
			request.Header.Set("Idempotency-Key", "1")
			return must(client.Do(request)).Body.Close()
		})()
		return runs.Load(), err
	}
	runs, err := run(nothing)
	check(t, err)
	equal(t, runs, 2)
	runs, err = run(leaveHook)
	as[*accede.RolledBackError](t, err)
	equal(t, runs, 1)
}

func TestRepeatedGRPCCallPassesOnlyIfNothingWasWritten(t *testing.T) {
	twice := grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, in, out any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		check(t, invoke(ctx, method, in, out, conn))
		return invoke(ctx, method, in, out, conn, opts...)
	})
	run := func(work func(context.Context) error, wantRuns int32, want codes.Code) error {
		var runs atomic.Int32
		conn := dial(t, accedegrpc.Server{}, accedegrpc.Client{Lenient: true}, func(ctx context.Context, _ func()) error {
			runs.Add(1)
			return work(ctx)
		}, twice)
		return inTransaction(t, func(ctx context.Context) error {
			equal(t, status.Code(grpcCalls["unary"](ctx, pb.NewTestServiceClient(conn))), want)
			equal(t, runs.Load(), wantRuns)
			return nil
		})()
	}
	check(t, run(nothing, 2, codes.OK))
	rolledBack(t, run(leaveHook, 1, codes.Aborted), "requested a rollback")
}

func TestEachGRPCCallGetsANewID(t *testing.T) {
	ids := make(chan string, 1)
	client := pb.NewTestServiceClient(dial(t, accedegrpc.Server{}, accedegrpc.Client{}, func(ctx context.Context, respond func()) error {
		ids <- strings.Join(metadata.ValueFromIncomingContext(ctx, accede.CallHeader), ",")
		respond()
		return leaveHook(ctx)
	}))
	check(t, inTransaction(t, func(ctx context.Context) error {
		ctx, seen := metadata.AppendToOutgoingContext(ctx, accede.CallHeader, "forwarded"), map[string]bool{}
		for _, call := range grpcCalls {
			check(t, call(ctx, client))
			id := <-ids
			equal(t, callID.MatchString(id) && !seen[id], true)
			seen[id] = true
		}
		return nil
	})())
}

func TestFrameworksConfirmACallAndRefuseItAfterTheDecision(t *testing.T) {
	decided := accede.CurrentXID(finished(t)).String()
	var runs atomic.Int32
	for _, handler := range frameworks(func(ctx context.Context) { runs.Add(1); leaveHook(ctx) }) {
		check(t, errorOf(call(t, handler)))
		check(t, errorOf(call(t, accede.Handler(handler))))
		refusal := serve(handler, "POST", joining(decided, accede.CallHeader, rand.Text())...)
		equal(t, refusal.Code, http.StatusFailedDependency)
		equal(t, refusal.Header().Get(accede.RollBackOnlyHeader), "1")
		equal(t, refusal.Header().Get("x-accede-written"), "1")
		equal(t, runs.Swap(0), 2)
	}
}

func TestCallSurvivesRedirectsAndForwarding(t *testing.T) {
	routes := http.NewServeMux()
	routes.Handle("POST /{$}", http.RedirectHandler("/order", http.StatusTemporaryRedirect))
	routes.HandleFunc("POST /order", func(w http.ResponseWriter, r *http.Request) {
		leaveHook(r.Context())
		http.Redirect(w, r, "/receipt", http.StatusSeeOther)
	})
	routes.Handle("GET /receipt", echoXID)
	address := startServer(t, accede.Handler(routes))
	forwarding := httputil.NewSingleHostReverseProxy(must(url.Parse(address)))
	forwarding.Transport = accede.Transport(nil)
	got, err := call(t, accede.Handler(forwarding))
	check(t, err)
	equal(t, got.Request.URL.Path, "/receipt")

	// Here, all three requests have the same id.
	beneath := &http.Client{Transport: accede.Transport(redirecting{})}
	check(t, inTransaction(t, func(ctx context.Context) error { return errorOf(post(ctx, beneath, address)) })())
}

type redirecting struct{}

func (redirecting) RoundTrip(r *http.Request) (*http.Response, error) {
	return http.DefaultClient.Do(r)
}

func TestInvalidCallIDIsABadRequest(t *testing.T) {
	get := func(ids ...string) *httptest.ResponseRecorder {
		headers := joining(someXID)
		for _, id := range ids {
			headers = append(headers, accede.CallHeader, id)
		}
		return serve(accede.Handler(echoXID), "GET", headers...)
	}
	longest := strings.Repeat("~", 64)
	for _, ids := range [][]string{{""}, {"a b"}, {"é"}, {longest + "~"}, {"a", "b"}} {
		equal(t, get(ids...).Code, http.StatusBadRequest)
	}
	equal(t, get(longest, longest).Header().Get(accede.CallHeader), longest)
}

func TestServeStartsACallWithItsMethodAndPath(t *testing.T) {
	targets := make(chan string, 1)
	forbidding := newClient(t, accede.Config{Coordinator: relay(t, func(w http.ResponseWriter, r *http.Request, _ http.Handler) bool {
		var start struct{ Target string }
		json.NewDecoder(r.Body).Decode(&start)
		targets <- path.Base(r.URL.Path) + " " + start.Target
		w.WriteHeader(http.StatusForbidden)
		return true
	})})
	headers := headersOf(joining(someXID, accede.CallHeader, "1", ":method", "PUT", ":path", "/a%20b?secret"))
	err := accede.Middleware{Client: forbidding}.Serve(t.Context(), headers, func(context.Context) error { return errSoldOut })
	contains(t, as[*accede.IncompleteError](t, err).Reason, "403")
	equal(t, <-targets, "Start PUT /a%20b")
}

func TestAttemptThatIsInDoubtIsNotReleased(t *testing.T) {
	begin := pgxBeginner(t)
	for name, handle := range map[string]func(context.Context) error{
		"rollback-only": func(ctx context.Context) error { return accede.RollBackOnly(ctx, "asked") },
		"open local transaction": func(ctx context.Context) error {
			tx := begin(context.WithoutCancel(ctx))
			t.Cleanup(func() { tx.rollBack() })
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			as[*accede.RolledBackError](t, inTransaction(t, func(ctx context.Context) error {
				headers := headersOf(joining(accede.CurrentXID(ctx).String(), accede.CallHeader, "1"))
				accede.Middleware{}.Serve(t.Context(), headers, handle)
				as[*accede.IncompleteError](t, accede.Middleware{}.Serve(t.Context(), headers, nothing))
				return nil
			})())
		})
	}
}

func TestCoordinatorLearnsWhichProcessCalls(t *testing.T) {
	if ranAlone(t) {
		return
	}
	described := make(chan string, 2)
	client := newClient(t, accede.Config{Coordinator: relay(t, func(_ http.ResponseWriter, r *http.Request, _ http.Handler) bool {
		described <- r.Header.Get("accede-process")
		return false
	})})
	expect := func(name string, optOuts ...string) {
		check(t, client.Transaction(t.Context(), "described", nothing))
		for range 2 {
			got := must(url.ParseQuery(<-described))
			want := url.Values{
				"library": {"go"}, "version": {accede.Version}, "safety": {"1"}, "name": {name},
				"host": {must(os.Hostname())}, "pid": {fmt.Sprint(os.Getpid())}, "uptime_ms": {cmp.Or(got.Get("uptime_ms"), "missing")},
			}
			if len(optOuts) > 0 {
				want["safety"], want["opted_out"] = []string{"0"}, optOuts
			}
			equal(t, got.Encode(), want.Encode())
		}
	}
	t.Setenv("OTEL_SERVICE_NAME", "")
	expect("tests/tests.test")
	conn := dial(t, accedegrpc.Server{}, accedegrpc.Client{Lenient: true}, func(context.Context, func()) error { return nil })
	check(t, grpcCalls["unary"](t.Context(), pb.NewTestServiceClient(conn)))
	accede.LenientTransport(nil)
	t.Setenv("OTEL_SERVICE_NAME", strings.Repeat("é&", 51))
	expect(strings.Repeat("é&", 50), "Lenient:true,LenientTransport")
}

func TestRequestThatIsPassedOnRunsOnceInEachService(t *testing.T) {
	var runs atomic.Int32
	last := startServer(t, accede.Handler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		runs.Add(1)
		leaveHook(r.Context())
	})))
	first := accede.Handler(httputil.NewSingleHostReverseProxy(must(url.Parse(last))))
	check(t, inTransaction(t, func(ctx context.Context) error {
		return must(strictClient.Do(must(http.NewRequestWithContext(ctx, "GET", startServer(t, first), nil)))).Body.Close()
	})())
	equal(t, runs.Swap(0), 1)
	rollBack(t, func(ctx context.Context) error {
		request := must(http.NewRequest("POST", startServer(t, first), nil))
		accede.SetHeaders(ctx, request.Header)
		request.Header.Set(accede.CallHeader, "a")
		for _, want := range []int{http.StatusOK, http.StatusFailedDependency} {
			response := must(http.DefaultClient.Do(request))
			response.Body.Close()
			equal(t, response.StatusCode, want)
			equal(t, strings.Join(response.Header.Values(accede.CallHeader), ","), "a")
			equal(t, response.Header.Get("x-accede-written"), "1")
		}
		return nil
	})
	equal(t, runs.Load(), 1)
}

func TestGRPCCallThatIsPassedOnRunsInEachService(t *testing.T) {
	last := dial(t, accedegrpc.Server{}, accedegrpc.Client{}, func(ctx context.Context, _ func()) error { return leaveHook(ctx) })
	unhooked := must(grpc.NewClient(last.Target(), grpc.WithTransportCredentials(insecure.NewCredentials())))
	defer unhooked.Close()
	first := dial(t, accedegrpc.Server{}, accedegrpc.Client{}, func(ctx context.Context, _ func()) error {
		incoming, _ := metadata.FromIncomingContext(ctx)
		return grpcCalls["unary"](metadata.NewOutgoingContext(ctx, incoming), pb.NewTestServiceClient(unhooked))
	})
	check(t, inTransaction(t, func(ctx context.Context) error { return grpcCalls["unary"](ctx, pb.NewTestServiceClient(first)) })())
}
