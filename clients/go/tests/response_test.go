package tests

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"accede"

	"github.com/gin-gonic/gin"
	"github.com/go-chi/chi/v5"
	"github.com/go-chi/chi/v5/middleware"
	"github.com/labstack/echo/v5"
)

var overTheLimit = strings.Repeat("x", 1<<20+1)

// call makes a strict call in a transaction, and returns the response and the transaction's result.
func call(t *testing.T, handler http.Handler) (got answer, err error) {
	url := startServer(t, handler)
	err = accede.Transaction(t.Context(), "calls", func(ctx context.Context) error {
		got, _ = post(ctx, strictClient, url)
		return nil
	})
	return got, err
}

func succeeds(t *testing.T, handle http.HandlerFunc) answer {
	t.Helper()
	got, err := call(t, accede.Handler(handle))
	check(t, err)
	return got
}

func replaced(t *testing.T, handler http.Handler, reason string) answer {
	t.Helper()
	got, err := call(t, handler)
	rolledBack(t, err, "424")
	contains(t, got.text, reason)
	return got
}

func TestResponseVouchesForTheLocalTransaction(t *testing.T) {
	eachDriver(t, func(t *testing.T, begin beginner, rows customers) {
		// Each handler runs one statement, responds, and then ends its local transaction.
		handler := func(end func(context.Context, openTx), query string, args ...any) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) {
				tx := begin(r.Context())
				t.Cleanup(func() { tx.rollBack() })
				tx.exec(r.Context(), query, args...)
				io.WriteString(w, "done")
				w.(http.Flusher).Flush()
				end(r.Context(), tx)
			}
		}
		commit := func(_ context.Context, tx openTx) { tx.commit() }
		rollBack := func(_ context.Context, tx openTx) { tx.rollBack() }
		equal(t, succeeds(t, handler(commit, insert, rows.email("kept"))).text, "done")
		succeeds(t, handler(rollBack, "SELECT 1"))
		succeeds(t, handler(rollBack, insert, rows.email("kept"))) // the handler knew of the duplicate

		replaced(t, accede.Handler(handler(rollBack, insertInSelect, rows.email("undone"))), "rolled back after")
		replaced(t, accede.Handler(handler(func(context.Context, openTx) {}, insert, rows.email("open"))), "still open")
		replaced(t, accede.Handler(handler(func(ctx context.Context, tx openTx) {
			tx.exec(ctx, "SELECT 1 / 0")
			tx.commit()
		}, insert, rows.email("failed"))), "failed after")
		rows.expect("kept")
	})
}

func TestHeldResponseKeepsTheRulesOfNetHTTP(t *testing.T) {
	got := succeeds(t, func(w http.ResponseWriter, r *http.Request) {
		check(t, http.NewResponseController(w).SetWriteDeadline(time.Now().Add(time.Minute)))
		w.WriteHeader(http.StatusEarlyHints)
		w.Header().Set("Trailer", "Sum")
		w.WriteHeader(http.StatusCreated)
		w.Header().Set("Late", "1")
		io.WriteString(w, "<html>")
		w.Header().Set("Sum", "6")
	})
	equal(t, got.StatusCode, 201)
	equal(t, got.Header.Get("Late")+got.Trailer.Get("Sum"), "6")
	contains(t, got.Header.Get("Content-Type"), "text/html")
}

func TestReplacementKeepsOnlyTheHeadersOfOuterMiddleware(t *testing.T) {
	inner := accede.Handler(accede.StrictHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Encoding", "gzip")
		w.Header().Set("Set-Cookie", "paid=1")
		w.WriteHeader(http.StatusOK)
		http.Error(w, "too late", http.StatusInternalServerError)
	})))
	got := replaced(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Request-Id", "7")
		inner.ServeHTTP(w, r)
	}), "status 500")
	equal(t, got.Header.Get("Request-Id")+got.Header.Get("Set-Cookie"), "7")
}

func TestReplacementKeepsTheBodyOfARollbackOnlyHandler(t *testing.T) {
	const soldOut = `{"msg": "tea is sold out"}`
	decline := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		accede.RollBackOnly(r.Context(), "asked")
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Set-Cookie", "paid=1")
		w.Header().Set("Cache-Control", "max-age=60")
		io.WriteString(w, soldOut)
	})
	compress := middleware.Compress(1)
	for name, handler := range map[string]http.Handler{
		"no compression":    accede.Handler(decline),
		"compression first": compress(accede.Handler(decline)),
		"compression last":  accede.Handler(compress(decline)),
	} {
		t.Run(name, func(t *testing.T) {
			got := replaced(t, handler, "")
			equal(t, got.text, soldOut)
			equal(t, got.Header.Get("Content-Type"), "application/json")
			equal(t, got.Header.Get(accede.RollBackOnlyHeader), "1")
			equal(t, got.Header.Get("Set-Cookie")+got.Header.Get("Cache-Control"), "")
		})
	}
}

func TestReplacementHasTheReasonUnlessTheBodyIsComplete(t *testing.T) {
	for name, respond := range map[string]func(http.ResponseWriter){
		"empty":  func(http.ResponseWriter) {},
		"stream": func(w http.ResponseWriter) { io.WriteString(w, "half"); io.WriteString(w, overTheLimit) },
		"error":  func(w http.ResponseWriter) { io.WriteString(w, "half"); w.WriteHeader(http.StatusInternalServerError) },
		"panic":  func(w http.ResponseWriter) { io.WriteString(w, "half"); panic(http.ErrAbortHandler) },
	} {
		t.Run(name, func(t *testing.T) {
			replaced(t, accede.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				accede.RollBackOnly(r.Context(), "asked")
				respond(w)
			})), "must roll back: asked")
		})
	}
}

func TestRequestWithoutAnXIDIsNotHeld(t *testing.T) {
	recorder := httptest.NewRecorder()
	accede.Middleware{}.Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, "sent")
		w.(http.Flusher).Flush()
		equal(t, recorder.Body.String(), "sent")
		equal(t, recorder.Flushed, true)
	})).ServeHTTP(recorder, httptest.NewRequest("POST", "/", nil))
}

func TestStreamThatFailsNeverLooksComplete(t *testing.T) {
	pool, rows := openPool(t, poolConfig(1)), newCustomers(t)
	for name, header := range map[string][2]string{
		"chunked": {"Content-Type", "text/csv"},
		"sized":   {"Content-Length", strconv.Itoa(len(overTheLimit))},
		"events":  {"Content-Type", "text/event-stream"},
	} {
		for _, useHTTP2 := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				server := httptest.NewUnstartedServer(middleware.Recoverer(accede.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					w.Header().Set(header[0], header[1])
					// The response is released while these rows are open.
					found := must(pool.Query(r.Context(), "SELECT 1"))
					io.WriteString(w, overTheLimit)
					found.Close()
					w.(http.Flusher).Flush()
					switch r.URL.Path {
					case "/reads":
						must(pool.Exec(r.Context(), "SELECT 1"))
					case "/writes":
						pool.Exec(r.Context(), insert, rows.email("late"))
					case "/panics":
						panic(http.ErrAbortHandler)
					}
				}))))
				server.EnableHTTP2 = useHTTP2
				server.StartTLS()
				defer server.Close()
				client := &http.Client{Transport: accede.StrictTransport(server.Client().Transport)}
				run := func(path string) error {
					return accede.Transaction(t.Context(), "streams", func(ctx context.Context) error {
						if got, err := post(ctx, client, server.URL+path); err == nil {
							equal(t, len(got.text), len(overTheLimit))
						}
						return nil
					})
				}
				check(t, run("/reads"))
				rolledBack(t, run("/writes"), "broke off")
				rolledBack(t, run("/panics"), "broke off")
			})
		}
	}
	rows.expect()
}

func TestStreamThatIsRefusedCancelsItsHandler(t *testing.T) {
	replaced(t, accede.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		accede.RollBackOnly(r.Context(), "asked")
		w.Header().Set("Content-Type", "text/event-stream")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	})), "asked")
}

func TestHijackIsCheckedAndFinishesTheScope(t *testing.T) {
	pool := openPool(t, poolConfig(1))
	hijack := func(w http.ResponseWriter, r *http.Request) {
		conn, _, err := w.(http.Hijacker).Hijack()
		if err == nil {
			defer conn.Close()
			io.WriteString(conn, "HTTP/1.0 200 OK\r\n")
			w.Header().Write(conn)
			io.WriteString(conn, "\r\n"+errorOf(pool.Exec(r.Context(), insert, "hijacked")).Error())
		}
	}
	contains(t, succeeds(t, hijack).text, "0A000")
	replaced(t, accede.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		accede.RollBackOnly(r.Context(), "asked")
		hijack(w, r)
	})), "asked")
}

// frameworks are set up as the README says. Each responds with 200, and then calls afterwards.
func frameworks(afterwards func(context.Context)) map[string]http.Handler {
	ginRoutes := newGin()
	ginRoutes.POST("/", func(c *gin.Context) {
		c.Stream(func(w io.Writer) bool { return errorOf(io.WriteString(w, "done")) != nil })
		afterwards(c)
	})

	plain := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, "done")
		afterwards(r.Context())
	})
	chiRoutes := chi.NewRouter()
	chiRoutes.Use(middleware.Compress(1), middleware.Recoverer, accede.Handler)
	chiRoutes.Post("/", plain)

	echoRoutes := echo.New()
	echoRoutes.Use(echo.WrapMiddleware(accede.Handler))
	echoRoutes.POST("/", func(c *echo.Context) error {
		defer afterwards(c.Request().Context())
		return c.String(http.StatusOK, "done")
	})
	return map[string]http.Handler{
		"net/http": accede.Handler(plain), "gin": accede.Handler(ginRoutes), "chi": chiRoutes, "echo": echoRoutes,
	}
}

func TestFrameworksCannotReportAFalseSuccess(t *testing.T) {
	for _, handler := range frameworks(func(context.Context) {}) {
		got, err := call(t, handler)
		check(t, err)
		equal(t, got.text, "done")
	}
	for _, handler := range frameworks(func(ctx context.Context) { accede.RollBackOnly(ctx, "asked") }) {
		equal(t, replaced(t, handler, "").text, "done")
	}
	for _, handler := range frameworks(func(context.Context) { panic(http.ErrAbortHandler) }) {
		replaced(t, handler, "panicked")
	}
}

// newGin has the README's setup.
func newGin() *gin.Engine {
	gin.SetMode(gin.ReleaseMode)
	gin.DefaultWriter, gin.DefaultErrorWriter = io.Discard, io.Discard
	engine := gin.Default()
	engine.ContextWithFallback = true
	return engine
}

// Gin itself responds with 200 after the first two.
func TestPanicInGinBeforeTheResponseRollsBack(t *testing.T) {
	for cause, status := range map[error]int{
		http.ErrAbortHandler: http.StatusFailedDependency, syscall.ECONNRESET: http.StatusFailedDependency,
		errSoldOut: http.StatusInternalServerError,
	} {
		routes := newGin()
		routes.POST("/", func(*gin.Context) { panic(cause) })
		got, err := call(t, accede.Handler(routes))
		as[*accede.RolledBackError](t, err)
		equal(t, got.StatusCode, status)
	}
}

func recovering(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			if cause := recover(); cause == errSoldOut {
				w.WriteHeader(http.StatusInternalServerError)
			} else if cause != nil {
				panic(cause)
			}
		}()
		next.ServeHTTP(w, r)
	})
}

func TestAllowedStatusDoesNotHideRollbackOnly(t *testing.T) {
	begin, rows := pgxBeginner(t), newCustomers(t)
	client := &http.Client{Transport: accede.StrictTransport(nil, 404, 424, 500)}
	run := func(status int, handle http.HandlerFunc) error {
		url := startServer(t, recovering(accede.Handler(handle)))
		return accede.Transaction(t.Context(), "allows", func(ctx context.Context) error {
			got, _ := post(ctx, client, url)
			equal(t, got.StatusCode, status)
			return nil
		})
	}
	write := func(r *http.Request) openTx {
		tx := begin(r.Context())
		t.Cleanup(func() { tx.rollBack() })
		tx.exec(r.Context(), insert, r.Host+rows.email("half"))
		return tx
	}
	check(t, run(404, func(w http.ResponseWriter, r *http.Request) {
		defer begin(r.Context()).rollBack()
		http.NotFound(w, r)
	}))
	rolledBack(t, run(404, func(w http.ResponseWriter, r *http.Request) {
		accede.Transaction(r.Context(), "inner", func(context.Context) error { return errSoldOut })
		http.NotFound(w, r)
	}), "404 and requested a rollback")
	rolledBack(t, run(404, func(w http.ResponseWriter, r *http.Request) {
		write(r)
		http.NotFound(w, r)
	}), "404 and requested a rollback")
	rolledBack(t, run(424, func(_ http.ResponseWriter, r *http.Request) { write(r) }), "424 and requested a rollback")
	rolledBack(t, run(500, func(http.ResponseWriter, *http.Request) { panic(errSoldOut) }), "500 and requested a rollback")
	rolledBack(t, run(404, func(w http.ResponseWriter, r *http.Request) {
		http.Error(w, overTheLimit, http.StatusNotFound)
		accede.RollBackOnly(r.Context(), "asked")
	}), "broke off")
}

func TestTransactionJoinsAStreamUntilItsHandlerReturns(t *testing.T) {
	pool, rows := openPool(t, poolConfig(1)), newCustomers(t)
	write := func(ctx context.Context, name string) error {
		return accede.Transaction(ctx, "inner", func(ctx context.Context) error { return errorOf(pool.Exec(ctx, insert, rows.email(name))) })
	}
	leaked, result := make(chan context.Context, 1), make(chan error, 1)
	inner := accede.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, overTheLimit)
		result <- write(r.Context(), "streaming")
		leaked <- context.WithoutCancel(r.Context())
	}))
	returned := make(chan struct{})
	_, err := call(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer close(returned)
		inner.ServeHTTP(w, r)
	}))
	refused(t, <-result)
	rolledBack(t, err, "broke off")
	<-returned
	check(t, write(<-leaked, "afterwards"))
	rows.expect("afterwards")
}

// lib/pq reports this as driver.ErrBadConn although the statement was sent, and a sql.Conn does not repeat it.
func TestConnectionLostAfterTheResponseFailsIt(t *testing.T) {
	db := openWrapped(t, "postgres")
	replaced(t, accede.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn := must(db.Conn(r.Context()))
		defer conn.Close()
		io.WriteString(w, "done")
		conn.ExecContext(r.Context(), "SELECT pg_terminate_backend(pg_backend_pid())")
	})), "failed after")
}
