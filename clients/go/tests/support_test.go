// Package tests uses the module as a service would. It needs the servers of clients/testing/with-proxy.
package tests

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"accede"
	"accede/accedepgx"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

const insert = "INSERT INTO customer (email) VALUES ($1)"

var errSoldOut = errors.New("sold out")

func TestMain(m *testing.M) {
	if os.Getenv("ACCEDE_TEST_PROXY_URL") == "" {
		panic("run these tests with: clients/testing/with-proxy clients/go/test")
	}
	os.Setenv("ACCEDE_BIN", os.Getenv("ACCEDE_TEST_DAEMON"))
	// Otherwise unmarked writes would pass until the first test that has a transaction.
	if os.Getenv("ACCEDE_TEST_ALONE") == "" {
		accede.WithXID(context.Background(), 1)
	}
	m.Run()
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func contains(t *testing.T, text, part string) {
	t.Helper()
	if !strings.Contains(text, part) {
		t.Fatalf("%q does not contain %q", text, part)
	}
}

func as[E error](t *testing.T, err error) (found E) {
	t.Helper()
	if !errors.As(err, &found) {
		t.Fatalf("got %v, want a %T", err, found)
	}
	return found
}

func refused(t *testing.T, err error) {
	t.Helper()
	equal(t, sqlState(t, err), "0A000")
}

func sqlState(t *testing.T, err error) string {
	t.Helper()
	return as[interface {
		error
		SQLState() string
	}](t, err).SQLState()
}

func rolledBack(t *testing.T, err error, reason string) {
	t.Helper()
	found := as[*accede.RolledBackError](t, err)
	equal(t, found.Code(), "REQUESTED")
	contains(t, found.Detail, reason)
}

func canceled(ctx context.Context) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	cancel()
	return ctx
}

func startServer(t *testing.T, handler http.Handler) string {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return server.URL
}

// The handlers behind the one address that the coordinator may call, by their URL.
var receivers sync.Map

var listenAsReceiver = sync.OnceFunc(func() {
	address := os.Getenv("ACCEDE_TEST_RECEIVER")
	listener := must(net.Listen("tcp", strings.TrimPrefix(address, "http://")))
	go http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// Otherwise it is a late duplicate from an earlier test.
		if handler, ok := receivers.Load(address + "/" + strings.Split(r.URL.Path, "/")[1]); ok {
			handler.(http.Handler).ServeHTTP(w, r)
		}
	}))
})

func newReceiverURL() string { return os.Getenv("ACCEDE_TEST_RECEIVER") + "/" + rand.Text() }

// receive serves a URL of newReceiverURL, and the paths below it, until the test ends.
func receive(t *testing.T, url string, handler http.Handler) {
	listenAsReceiver()
	receivers.Store(url, handler)
	t.Cleanup(func() { receivers.Delete(url) })
}

var strictClient = &http.Client{Transport: accede.StrictTransport(nil)}

// answer is a response, read to its end.
type answer struct {
	*http.Response
	text string
}

func post(ctx context.Context, client *http.Client, url string) (answer, error) {
	response, err := client.Do(must(http.NewRequestWithContext(ctx, "POST", url, nil)))
	if err != nil {
		return answer{}, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return answer{response, string(body)}, err
}

func requiredURL() string {
	return os.Getenv("ACCEDE_TEST_PROXY_URL") + "?sslmode=disable&options=-c%20accede.xid%3Drequired"
}

func localURL() string {
	return os.Getenv("ACCEDE_TEST_PROXY_URL") + "?sslmode=disable&options=-c%20accede.xid%3Dlocal"
}

func await(t *testing.T, what string, done func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !done(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("timed out waiting until", what)
		}
	}
}

func cli(arguments string) *exec.Cmd {
	return exec.Command(os.Getenv("ACCEDE_TEST_DAEMON"), strings.Fields(arguments)...)
}

func why(xid accede.XID) string {
	return string(must(cli("tx why " + xid.String()).Output()))
}

func nothing(context.Context) error { return nil }

// rollBack runs work in a transaction that then rolls back.
func rollBack(t *testing.T, work func(context.Context) error) {
	t.Helper()
	equal(t, accede.Transaction(t.Context(), "fails", func(ctx context.Context) error {
		return cmp.Or(work(ctx), errSoldOut)
	}), errSoldOut)
}

func poolConfig(connections int32) *pgxpool.Config {
	config := must(pgxpool.ParseConfig(requiredURL()))
	config.MaxConns = connections
	return config
}

func openPool(t *testing.T, config *pgxpool.Config) *pgxpool.Pool {
	accedepgx.Configure(config)
	pool := must(pgxpool.NewWithConfig(t.Context(), config))
	t.Cleanup(pool.Close)
	return pool
}

// customers are the rows of one test, which it reads without the proxy.
type customers struct {
	t      *testing.T
	prefix string
	direct *pgx.Conn
}

func newCustomers(t *testing.T) customers {
	direct := must(pgx.Connect(t.Context(), os.Getenv("ACCEDE_TEST_DIRECT_URL")))
	t.Cleanup(func() { direct.Close(context.Background()) })
	return customers{t, rand.Text(), direct}
}

func (c customers) email(name string) string { return c.prefix + name }

// expect waits until the rollbacks have removed every other row, and then compares.
func (c customers) expect(names ...string) {
	c.t.Helper()
	var found []string
	await(c.t, "the rows are undone", func() bool {
		query := "SELECT substr(email, length($1) + 1) FROM customer WHERE starts_with(email, $1)"
		found = must(pgx.CollectRows(must(c.direct.Query(c.t.Context(), query, c.prefix)), pgx.RowTo[string]))
		return !slices.ContainsFunc(found, func(name string) bool { return !slices.Contains(names, name) })
	})
	slices.Sort(found)
	equal(c.t, strings.Join(found, " "), strings.Join(slices.Sorted(slices.Values(names)), " "))
}
