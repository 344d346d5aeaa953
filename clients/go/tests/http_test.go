package tests

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"accede"
)

const someXID = "000c1f40a2e00001"

var echoXID = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
	fmt.Fprint(w, accede.CurrentXID(r.Context()))
})

func serve(handler http.Handler, method string, headers ...string) *httptest.ResponseRecorder {
	request, response := httptest.NewRequest(method, "/", nil), httptest.NewRecorder()
	for i := 0; i < len(headers); i += 2 {
		request.Header.Add(headers[i], headers[i+1])
	}
	handler.ServeHTTP(response, request)
	return response
}

func TestHandlerReadsTheXID(t *testing.T) {
	seata := fmt.Sprint("0.0.0.0:0:", 0x000c1f40a2e00001)
	for _, headers := range [][]string{
		{"X-Accede-Xid", someXID},
		{accede.Header, " 000C1F40A2E00001 "},
		{"TX_XID", seata},
		{accede.Header, someXID, accede.Header, someXID, "tx_xid", seata},
	} {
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
	equal(t, serve(strict, "POST", accede.Header, someXID).Body.String(), someXID)
}

func TestTransportFollowsRedirectsAndLeavesTheRequestAlone(t *testing.T) {
	routes := http.NewServeMux()
	routes.Handle("/old", http.RedirectHandler("/new", http.StatusTemporaryRedirect))
	routes.Handle("/new", accede.Handler(echoXID))
	server := httptest.NewServer(routes)
	defer server.Close()
	client := &http.Client{Transport: accede.Transport(nil)}
	request := must(http.NewRequest("POST", server.URL+"/old", nil))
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

func TestWritesOfAStreamingServiceFollowTheDecision(t *testing.T) {
	pool, rows := openPool(t, poolConfig(1)), newCustomers(t)
	server := httptest.NewServer(accede.StrictHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.(http.Flusher).Flush()
		if _, err := pool.Exec(r.Context(), insert, rows.email(r.FormValue("name"))); err != nil {
			t.Error(err)
		}
	})))
	defer server.Close()
	client := &http.Client{Transport: accede.Transport(nil)}
	call := func(name string) func(context.Context) error {
		return func(ctx context.Context) error {
			response := must(client.Do(must(http.NewRequestWithContext(ctx, "POST", server.URL+"?name="+name, nil))))
			defer response.Body.Close()
			_, err := io.ReadAll(response.Body)
			return err
		}
	}
	rollBack(t, call("undone"))
	check(t, accede.Transaction(t.Context(), "calls", call("kept")))
	rows.expect("kept")
}
