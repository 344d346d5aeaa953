package tests

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"accede"
	"accede/accedegrpc"

	"google.golang.org/grpc"
	pb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"
)

// This runs alone, because it changes the certificates that DefaultTransport trusts.
func TestPlainCallOverHTTP2DoesNotLeaveAWrite(t *testing.T) {
	if ranAlone(t) {
		return
	}
	begin, rows := pgxBeginner(t), newCustomers(t)
	server := httptest.NewUnstartedServer(accede.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = writeWith(r.Context(), begin, rows.email(r.FormValue("name")))
		fmt.Fprint(w, r.Proto, " ", r.RemoteAddr)
	})))
	server.EnableHTTP2 = true
	server.StartTLS()
	defer server.Close()
	http.DefaultTransport.(*http.Transport).TLSClientConfig = server.Client().Transport.(*http.Transport).TLSClientConfig
	client := &http.Client{Timeout: time.Minute}

	first := must(post(t.Context(), client, server.URL+"?name=outside"))
	contains(t, first.text, "HTTP/2")
	rolledBack(t, accede.Transaction(t.Context(), "plain", func(ctx context.Context) error {
		request := must(http.NewRequestWithContext(ctx, "POST", server.URL+"/take?name=secret", nil))
		must(client.Do(request)).Body.Close()
		equal(t, len(request.Header), 0)
		// On the same connection.
		equal(t, must(post(accede.Local(ctx), client, server.URL+"?name=local")).text, first.text)
		return nil
	}), "POST "+server.URL+"/take was sent without the XID")
	rows.expect("local", "outside")
}

func TestRefusedWriteMarksTheResponseToALostCall(t *testing.T) {
	expectMark := func(t *testing.T, want string, handle func(context.Context)) {
		t.Helper()
		handler := accede.Handler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { handle(r.Context()) }))
		equal(t, serve(handler, "POST", lostHeader, "none").Header().Get(accede.RollBackOnlyHeader), want)
	}
	eachDriver(t, func(t *testing.T, begin beginner, rows customers) {
		expectMark(t, "1", func(ctx context.Context) { _ = writeWith(ctx, begin, rows.email("refused")) })
		expectMark(t, "", func(ctx context.Context) { check(t, writeWith(accede.Local(ctx), begin, rows.email("local"))) })
	})
	db, rows := openMySQL(t, 1), newItems(t, "ACCEDE_TEST_MYSQL_DIRECT_URL")
	expectMark(t, "1", func(ctx context.Context) { _ = rows.add(ctx, db, "refused") })

	conn := dial(t, accedegrpc.Server{}, accedegrpc.Client{}, func(ctx context.Context, respond func()) error {
		_ = rows.add(ctx, db, "refused")
		respond()
		return nil
	})
	var trailer metadata.MD
	must(pb.NewTestServiceClient(conn).EmptyCall(t.Context(), &pb.Empty{}, grpc.Trailer(&trailer)))
	equal(t, len(trailer.Get(accede.RollBackOnlyHeader)), 1)
	for _, call := range grpcCalls {
		expectMark(t, "1", func(ctx context.Context) { check(t, call(ctx, pb.NewTestServiceClient(conn))) })
	}
	equal(t, serve(accede.StrictHandler(echoXID), "POST", lostHeader, "none").Header().Get(accede.RollBackOnlyHeader), "1")
}
