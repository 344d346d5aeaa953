package tests

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"accede"
	"accede/accedegrpc"
	"accede/accedepgx"

	"github.com/labstack/echo/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	pb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// retrying repeats a request that gets a 5xx, a 429 or a broken body, and tells the service that it does.
type retrying struct{}

func (retrying) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := http.DefaultTransport.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	_, err = io.Copy(io.Discard, response.Body)
	if err == nil && response.StatusCode < http.StatusTooManyRequests {
		return response, nil
	}
	response.Body.Close()
	r = r.Clone(r.Context())
	r.Header.Set("Repeated", "1")
	return http.DefaultTransport.RoundTrip(r)
}

// retried calls a service whose second attempt succeeds, and returns the result of the transaction.
func retried(t *testing.T, first http.Handler) error {
	url := startServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Repeated") == "" {
			first.ServeHTTP(w, r)
		} else {
			accede.Handler(echoXID).ServeHTTP(w, r)
		}
	}))
	return accede.Transaction(t.Context(), "retries", func(ctx context.Context) error {
		return errorOf(post(ctx, &http.Client{Transport: accede.StrictTransport(retrying{})}, url+"/take?secret=1"))
	})
}

func TestFailureAfterAWriteRollsBackBeneathARetryingTransport(t *testing.T) {
	pool, rows := openPool(t, poolConfig(1)), newCustomers(t)
	write := func(ctx context.Context) error { return errorOf(pool.Exec(ctx, insert, rows.email(rand.Text()))) }
	for how, fail := range map[string]echo.HandlerFunc{
		"responded with 503": func(c *echo.Context) error { return c.NoContent(http.StatusServiceUnavailable) },
		"responded with 502": func(c *echo.Context) error { return c.JSON(http.StatusBadGateway, "down") },
		"responded with 429": func(c *echo.Context) error { return c.NoContent(http.StatusTooManyRequests) },
		"responded with 500": func(*echo.Context) error { return errSoldOut }, // written after the middleware has returned
		"panicked":           func(*echo.Context) error { panic(errSoldOut) },
		"aborted":            func(c *echo.Context) error { c.String(http.StatusOK, overTheLimit); panic(http.ErrAbortHandler) },
	} {
		t.Run(how, func(t *testing.T) {
			run := func(client *accede.Client, work func(context.Context) error) error {
				routes := echo.New()
				routes.Use(echo.WrapMiddleware(accede.Middleware{Client: client}.Handler))
				routes.POST("/take", func(c *echo.Context) error {
					work(c.Request().Context())
					return fail(c)
				})
				return retried(t, recovering(routes))
			}
			contains(t, why(as[*accede.RolledBackError](t, run(nil, write)).XID), "POST /take wrote, and then "+how)
			// A stream that has broken off cannot be repeated.
			if how == "aborted" {
				return
			}
			check(t, run(nil, nothing))
			check(t, run(nil, func(ctx context.Context) error {
				accede.SafeToRepeat(ctx)
				return errorOf(pool.Exec(ctx, "INSERT INTO note DEFAULT VALUES"))
			}))
			rolledBack(t, run(refusing(t, "RollBack", http.StatusBadGateway), write), "responded with 424")
		})
	}
	rows.expect()
}

func TestResponseSaysWhetherItsRequestHasWritten(t *testing.T) {
	mySQL := newItems(t, "ACCEDE_TEST_MYSQL_DIRECT_URL")
	postgreSQL := strings.NewReplacer("WRITE", "INSERT INTO note DEFAULT VALUES", "item", "note")
	for _, c := range []struct {
		driver, source string
		words          *strings.Replacer
	}{
		{"pgx", requiredURL(), postgreSQL},
		{"postgres", requiredURL(), postgreSQL},
		{"mysql", mySQLDSN("ACCEDE_TEST_MYSQL_PROXY_URL", ""),
			strings.NewReplacer("WRITE", mySQL.sql("INSERT INTO item (name) VALUES (uuid())"), "item", mySQL.table)},
	} {
		send := sqlSender(t, c.driver, c.source)
		// A bar separates the calls.
		for script, want := range map[string]string{
			"WRITE": "1", "BEGIN|WRITE|COMMIT": "1", "WRITE|BEGIN|WRITE|ROLLBACK": "1",
			"BEGIN|WRITE|ROLLBACK": "0", "SELECT count(*) FROM item": "0", "DELETE FROM item WHERE id = 0": "0",
		} {
			url := startServer(t, accede.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("x-accede-written", "forwarded")
				for text := range strings.SplitSeq(c.words.Replace(script), "|") {
					check(t, send(r.Context(), text))
				}
			})))
			var got answer
			rollBack(t, func(ctx context.Context) (err error) {
				got, err = post(ctx, strictClient, url)
				return err
			})
			if written := got.Header.Values("x-accede-written"); fmt.Sprint(written) != "["+want+"]" {
				t.Errorf("%s, %s: got %v", c.driver, script, written)
			}
		}
	}
}

// database/sql reads the rows of pgx with NextRow, and those of lib/pq with Next.
func TestResponseSaysWhetherAQueryHasWritten(t *testing.T) {
	for _, driver := range []string{"pgx", "postgres"} {
		db := openWrapped(t, driver)
		for query, want := range map[string]string{
			"INSERT INTO note DEFAULT VALUES": "1", "INSERT INTO note DEFAULT VALUES RETURNING id": "1",
			"DELETE FROM note WHERE id = 0 RETURNING id": "0",
		} {
			url := startServer(t, accede.Handler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				rows := must(db.QueryContext(r.Context(), query))
				for rows.Next() {
				}
				check(t, rows.Err())
			})))
			var got answer
			rollBack(t, func(ctx context.Context) (err error) {
				got, err = post(ctx, strictClient, url)
				return err
			})
			if written := got.Header.Get("x-accede-written"); written != want {
				t.Errorf("%s, %s: got %q", driver, query, written)
			}
		}
	}
}

func TestGRPCFailureAfterAWriteRollsBack(t *testing.T) {
	unconfirmed := accedegrpc.Server{Client: refusing(t, "RollBack", http.StatusForbidden)}
	for _, call := range grpcCalls {
		// The result is what the client sees, and what the coordinator knows by then.
		run := func(server accedegrpc.Server, fail func() error) (result string) {
			conn := dial(t, server, accedegrpc.Client{}, func(ctx context.Context, _ func()) error {
				accede.AfterCommit(ctx, nothing)
				return fail()
			})
			rollBack(t, func(ctx context.Context) error {
				code := status.Code(call(ctx, pb.NewTestServiceClient(conn)))
				result = fmt.Sprint(code, must(accede.OutcomeOf(ctx, accede.CurrentXID(ctx))))
				return nil
			})
			return result
		}
		with := func(code codes.Code) func() error { return func() error { return status.Error(code, "") } }
		equal(t, run(accedegrpc.Server{}, with(codes.Unavailable)), fmt.Sprint(codes.Unavailable, accede.RolledBack))
		equal(t, run(accedegrpc.Server{}, with(codes.ResourceExhausted)), fmt.Sprint(codes.ResourceExhausted, accede.RolledBack))
		equal(t, run(unconfirmed, with(codes.Unavailable)), fmt.Sprint(codes.Aborted, accede.Active))
		equal(t, run(unconfirmed, func() error { panic(errSoldOut) }), fmt.Sprint(codes.Aborted, accede.Active))
		equal(t, run(accedegrpc.Server{}, with(codes.NotFound)), fmt.Sprint(codes.NotFound, accede.RolledBack))
	}
	awaitHooks(t)
}

func TestErrorReturnedToServeAfterAWriteRollsBack(t *testing.T) {
	run := inTransaction(t, func(ctx context.Context) error {
		headers := headersOf(joining(accede.CurrentXID(ctx).String()))
		accede.Middleware{}.Serve(t.Context(), headers, func(ctx context.Context) error {
			accede.AfterCommit(ctx, nothing)
			return errSoldOut
		})
		return nil
	})
	rolledBack(t, run(), "wrote, and then failed")
	awaitHooks(t)
}

// leftStream is a stream whose caller leaves after the first message.
type leftStream struct {
	grpc.ServerStream
	ctx   context.Context
	leave func()
}

func (s leftStream) Context() context.Context { return s.ctx }

func (s leftStream) SendMsg(any) error { s.leave(); return nil }

func TestCallerMayLeaveAStreamThatHasWritten(t *testing.T) {
	run := func(result error) error {
		return accede.Transaction(t.Context(), "leaves", func(ctx context.Context) error {
			incoming := metadata.NewIncomingContext(t.Context(), metadata.Pairs(joining(accede.CurrentXID(ctx).String())...))
			incoming, leave := context.WithCancel(incoming)
			handler := func(_ any, stream grpc.ServerStream) error {
				accede.AfterCommit(stream.Context(), nothing)
				stream.SendMsg("progress")
				return result
			}
			info := &grpc.StreamServerInfo{IsServerStream: true}
			equal(t, accedegrpc.Server{}.Stream(nil, leftStream{ctx: incoming, leave: leave}, info, handler), result)
			return nil
		})
	}
	check(t, run(context.Canceled))
	rolledBack(t, run(errSoldOut), "wrote, and then")
	awaitHooks(t)
}

func TestJoinCountsAsAWriteUntilTheRelease(t *testing.T) {
	conn := acquire(t, requiredURL())
	written := func(work func()) string {
		return succeeds(t, func(_ http.ResponseWriter, r *http.Request) {
			check(t, accedepgx.Join(r.Context(), conn.Conn()))
			work()
		}).Header.Get("x-accede-written")
	}
	equal(t, written(func() { check(t, conn.Conn().PgConn().Exec(t.Context(), "INSERT INTO note DEFAULT VALUES").Close()) }), "1")
	equal(t, written(conn.Release), "0")
}

func TestGRPCCallThatIsSafeToRepeatMayFailAfterAWrite(t *testing.T) {
	pool := openPool(t, poolConfig(1))
	client := pb.NewTestServiceClient(dial(t, accedegrpc.Server{}, accedegrpc.Client{Lenient: true}, func(ctx context.Context, _ func()) error {
		accede.SafeToRepeat(ctx)
		must(pool.Exec(ctx, "INSERT INTO note DEFAULT VALUES"))
		return status.Error(codes.Unavailable, "")
	}))
	check(t, accede.Transaction(t.Context(), "repeats", func(ctx context.Context) error {
		var trailer metadata.MD
		equal(t, status.Code(errorOf(client.EmptyCall(ctx, &pb.Empty{}, grpc.Trailer(&trailer)))), codes.Unavailable)
		equal(t, fmt.Sprint(trailer.Get("x-accede-written")), "[0]")
		return nil
	}))
}
