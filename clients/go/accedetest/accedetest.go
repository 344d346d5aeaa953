// Package accedetest tests a service against a real coordinator and proxy, which `accede dev` runs.
//
// It needs the accede binary, which it finds through ACCEDE_BIN or PATH, and a server of PostgreSQL, MySQL or MariaDB.
package accedetest

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strings"
	"sync"
	"testing"

	"accede/internal/testenv"
)

// Env is a running `accede dev`. While it runs, the default client and new clients use its coordinator.
// All [accede.Actions] of the process are served on a port of their own, with its secret instead of theirs.
// Idempotency keys from before its start do not count.
type Env struct {
	DatabaseURL string // the database, through the proxy
	Coordinator string
	Secret      string // signs messages, so pass it to accede.NewVerifier

	control string
	stop    func() error
	restore []func()
}

// Option changes how an [Env] starts.
type Option func(*options)

type options struct{ mode string }

// WithMode sets the proxy's mode: "at", which is the default, "held" or "xa".
func WithMode(mode string) Option { return func(o *options) { o.mode = mode } }

// Start prepares the database at url, creating it if it is missing, and runs an [Env] until the test ends.
// An empty url stands for ACCEDE_TEST_DATABASE_URL.
//
// The Env applies to the whole process, so parallel tests that call Start take turns.
func Start(t testing.TB, url string, opts ...Option) *Env {
	t.Helper()
	awaitTurn(t)
	env, err := Open(url, opts...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := env.Close(); err != nil {
			t.Error(err)
		}
	})
	return env
}

// Open is [Start] for TestMain, so that all tests share one [Env]. Call [Env.Close] after them.
func Open(url string, opts ...Option) (*Env, error) {
	var chosen options
	for _, apply := range opts {
		apply(&chosen)
	}
	if url = cmp.Or(url, os.Getenv("ACCEDE_TEST_DATABASE_URL")); url == "" {
		return nil, errors.New("accedetest has no database; pass its URL, or set ACCEDE_TEST_DATABASE_URL")
	}
	stop, ready, err := startProcess(url, chosen.mode)
	if err != nil {
		return nil, err
	}
	env := &Env{
		DatabaseURL: ready.Databases[0].URL, Coordinator: ready.Coordinator, Secret: ready.Secret,
		control: ready.Control, stop: stop,
	}
	env.redirectClients()
	env.redirectActions()
	return env, nil
}

// MySQLDSN returns DatabaseURL in the form that go-sql-driver/mysql takes, without parameters.
func (e *Env) MySQLDSN() string {
	parsed, err := url.Parse(e.DatabaseURL)
	if err != nil {
		return e.DatabaseURL
	}
	password, _ := parsed.User.Password()
	return fmt.Sprintf("%s:%s@tcp(%s)%s", parsed.User.Username(), password, parsed.Host, parsed.EscapedPath())
}

// Close stops the coordinator and the proxy.
func (e *Env) Close() error {
	for _, restore := range e.restore {
		restore()
	}
	e.restore = nil
	return e.stop()
}

func (e *Env) isClosed() bool { return e.restore == nil }

func (e *Env) redirectClients() {
	settings := map[string]string{"ACCEDE_COORDINATOR": e.Coordinator}
	for _, variable := range os.Environ() {
		// A developer's own credentials are for another coordinator.
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "ACCEDE_CLIENT_") {
			settings[name] = ""
		}
	}
	for name, value := range settings {
		previous, wasSet := os.LookupEnv(name)
		os.Setenv(name, value)
		e.restore = append(e.restore, func() {
			if os.Unsetenv(name); wasSet {
				os.Setenv(name, previous)
			}
		})
	}
}

// redirectActions gives the actions a port, which a test that calls a handler directly does not have.
func (e *Env) redirectActions() {
	routes := http.NewServeMux()
	server := httptest.NewServer(routes)
	var mu sync.Mutex
	paths := map[http.Handler]string{}
	previous := testenv.Current.Swap(&testenv.Env{Secret: e.Secret, KeySalt: rand.Text(), Mount: func(actions http.Handler) string {
		mu.Lock()
		defer mu.Unlock()
		if paths[actions] == "" {
			paths[actions] = fmt.Sprint("/actions-", len(paths))
			routes.Handle(paths[actions]+"/", actions)
		}
		return server.URL + paths[actions]
	}})
	e.restore = append(e.restore, func() {
		// Not Close, which would wait for a handler that hangs.
		server.Config.Close()
		testenv.Current.Store(previous)
	})
}
