package tests

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"accede"
)

const someXID = "000c1f40a2e00001"

var echoXID = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
	fmt.Fprint(w, accede.CurrentXID(r.Context()))
})

func serve(handler http.Handler, method string, headers ...string) *httptest.ResponseRecorder {
	request, response := httptest.NewRequest(method, "/", nil), httptest.NewRecorder()
	request.Header = headersOf(headers)
	handler.ServeHTTP(response, request)
	return response
}

// proofOf returns the value of the [accede.ProofHeader] for an XID.
func proofOf(xid string) string {
	headers := http.Header{}
	accede.SetHeaders(accede.WithXID(context.Background(), must(accede.ParseXID(xid))), headers)
	return headers.Get(accede.ProofHeader)
}

// joining returns the headers with which a caller joins a transaction, and further pairs of a name and a value.
func joining(xid string, more ...string) []string {
	return append([]string{accede.Header, xid, accede.ProofHeader, proofOf(xid)}, more...)
}

func headersOf(pairs []string) http.Header {
	headers := http.Header{}
	for i := 0; i < len(pairs); i += 2 {
		headers.Add(pairs[i], pairs[i+1])
	}
	return headers
}

func TestHandlerReadsTheXID(t *testing.T) {
	seata := fmt.Sprint("0.0.0.0:0:", 0x000c1f40a2e00001)
	for _, headers := range [][]string{
		{"X-Accede-Xid", someXID},
		{accede.Header, " 000C1F40A2E00001 "},
		{"TX_XID", seata},
		{accede.Header, someXID, accede.Header, someXID, "tx_xid", seata},
	} {
		headers = append(headers, accede.ProofHeader, proofOf(someXID))
		equal(t, serve(accede.Handler(echoXID), "POST", headers...).Body.String(), someXID)
	}
	equal(t, serve(accede.Handler(echoXID), "POST").Body.String(), "")
}

func TestHandlerRefusesInvalidHeaders(t *testing.T) {
	for _, value := range []string{
		"", "1", "0000000000000000", "8000000000000000", "+00c1f40a2e00001", "0x0c1f40a2e00001", "000c1f40a2e0000'",
		someXID + "," + someXID, "0.0.0.0:0:07", "0.0.0.0:0:+7", "0.0.0.0:0:9223372036854775808",
	} {
		response := serve(accede.Handler(echoXID), "GET", accede.Header, value)
		equal(t, response.Code, 400)
		contains(t, response.Body.String(), "16 hex digits")
	}
	response := serve(accede.Handler(echoXID), "GET", accede.Header, someXID, "tx_xid", "000c1f40a2e00002")
	equal(t, response.Code, 400)
	contains(t, response.Body.String(), "two transactions")
}

func TestStrictHandlerRefusesWritesWithoutAnXID(t *testing.T) {
	strict := accede.StrictHandler(echoXID)
	equal(t, serve(strict, "POST").Code, 400)
	equal(t, serve(strict, "GET").Code, 200)
	equal(t, serve(strict, "POST", joining(someXID)...).Body.String(), someXID)
}

func TestTransportFollowsRedirectsAndLeavesTheRequestAlone(t *testing.T) {
	routes := http.NewServeMux()
	routes.Handle("/old", http.RedirectHandler("/new", http.StatusTemporaryRedirect))
	routes.Handle("/new", accede.Handler(echoXID))
	server := httptest.NewServer(routes)
	defer server.Close()
	client := &http.Client{Transport: accede.Transport(nil)}
	request := must(http.NewRequest("GET", server.URL+"/old", nil))
	send := func(xid accede.XID) string {
		response := must(client.Do(request.WithContext(accede.WithXID(t.Context(), xid))))
		defer response.Body.Close()
		return string(must(io.ReadAll(response.Body)))
	}
	equal(t, send(1), "0000000000000001")
	equal(t, send(0), "")
	request.Header.Set(accede.Header, someXID)
	request.Header.Set("tx_xid", someXID)
	equal(t, send(2), "0000000000000002")
}

func TestDeadlineTravelsThroughACalledService(t *testing.T) {
	forward := accede.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		accede.SetHeaders(r.Context(), w.Header())
	}))
	left := func(headers http.Header) int { return must(strconv.Atoi(headers.Get(accede.DeadlineHeader))) }
	check(t, accede.Transaction(t.Context(), "deadline", func(ctx context.Context) error {
		headers := http.Header{}
		accede.SetHeaders(ctx, headers)
		equal(t, left(headers) > 3000_000 && left(headers) <= 3600_000, true)
		accede.SetHeaders(accede.Local(ctx), headers)
		equal(t, len(headers), 0)
		return nil
	}, accede.WithTimeout(time.Hour)))
	headers := serve(forward, "POST", joining(someXID, accede.DeadlineHeader, "900000", accede.DeadlineHeader, "0")...).Header()
	equal(t, left(headers), 0)
	for _, value := range []string{"", "-1", "+1", "1.5", "4294967296"} {
		equal(t, serve(forward, "POST", accede.Header, someXID, accede.DeadlineHeader, value).Code, 400)
	}
}

func TestStrictTransportMakesAnIgnoredFailureRollBack(t *testing.T) {
	url := startServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(accede.JoinedHeader, r.Header.Get(accede.Header))
		w.Header().Set(accede.CallHeader, r.Header.Get(accede.CallHeader))
		switch r.URL.Path {
		case "/redirect":
			http.Redirect(w, r, "/404", http.StatusTemporaryRedirect)
		case "/breaks":
			w.(http.Flusher).Flush()
			fallthrough
		case "/drops":
			panic(http.ErrAbortHandler)
		default:
			w.WriteHeader(must(strconv.Atoi(r.URL.Path[1:])))
		}
	}))
	client := &http.Client{Transport: accede.StrictTransport(nil, http.StatusNotFound)}
	ignore := func(path string, adapt func(context.Context) context.Context) error {
		return accede.Transaction(t.Context(), "ignores", func(ctx context.Context) error {
			post(adapt(ctx), client, strings.Replace(url, "//", "//ann:secret@", 1)+path+"?key=secret")
			return nil
		})
	}
	same := func(ctx context.Context) context.Context { return ctx }
	for path, how := range map[string]string{
		"/409": "responded with 409", "/drops": "got no response", "/breaks": "broke off in the body of its response",
	} {
		equal(t, as[*accede.RolledBackError](t, ignore(path, same)).Detail, "POST "+url+path+" "+how)
	}
	rolledBack(t, ignore("/200", canceled), "canceled")
	check(t, cmp.Or(ignore("/200", same), ignore("/redirect", same), ignore("/500", accede.Local)))
}

func TestStrictCallInFlightIsPending(t *testing.T) {
	arrived, finish := make(chan struct{}), make(chan struct{})
	url := startServer(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		close(arrived)
		<-finish
	}))
	defer close(finish)
	rolledBack(t, accede.Transaction(t.Context(), "hurries", func(ctx context.Context) error {
		go post(ctx, strictClient, url)
		<-arrived
		return nil
	}), "still in flight")
}

// finished returns the context of a transaction that has rolled back.
func finished(t *testing.T) (leaked context.Context) {
	rollBack(t, func(ctx context.Context) error {
		leaked = ctx
		return nil
	})
	return leaked
}

func TestStrictTransportOnlyReadsFromAFinishedScope(t *testing.T) {
	methods := make(chan string, 9)
	url := startServer(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { methods <- r.Method }))
	leaked := finished(t)
	contains(t, as[error](t, errorOf(post(leaked, strictClient, url))).Error(), "has ended")
	must(strictClient.Do(must(http.NewRequestWithContext(leaked, "GET", url, nil)))).Body.Close()
	equal(t, <-methods, "GET")
	must(post(accede.Local(leaked), strictClient, url))

	_, err := call(t, accede.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, overTheLimit)
		post(r.Context(), strictClient, url)
	})))
	rolledBack(t, err, "broke off")
	equal(t, len(methods), 1)
}

func TestLenientTransportHonorsRollbackOnly(t *testing.T) {
	url := startServer(t, accede.Handler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		accede.RollBackOnly(r.Context(), "asked")
	})))
	rolledBack(t, accede.Transaction(t.Context(), "lenient", func(ctx context.Context) error {
		return errorOf(post(ctx, &http.Client{Transport: accede.LenientTransport(nil)}, url))
	}), "requested a rollback")
}

func TestStrictCallThatHasLostItsContextIsNotLocal(t *testing.T) {
	pool, service := openPool(t, poolConfig(1)), accede.Middleware{}
	url := startServer(t, service.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, errorOf(pool.Exec(r.Context(), "INSERT INTO note DEFAULT VALUES")))
	})))
	send := func(ctx context.Context) string { return must(post(ctx, strictClient, url)).text }
	contains(t, send(t.Context()), "0A000")
	check(t, service.Serve(t.Context(), nil, func(request context.Context) error {
		for _, ctx := range []context.Context{request, accede.Local(request), accede.Suspend(request)} {
			equal(t, send(ctx), "<nil>")
		}
		return accede.Transaction(request, "mistaken", func(context.Context) error {
			contains(t, send(request), "0A000")
			return nil
		})
	}))
}
