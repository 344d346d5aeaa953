package tests

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"accede"
)

// relay stands before the real coordinator. If fault returns true, it has handled the request.
func relay(t *testing.T, fault func(w http.ResponseWriter, r *http.Request, forward http.Handler) bool) string {
	target := must(url.Parse(os.Getenv("ACCEDE_COORDINATOR")))
	forward := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(target) }}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !fault(w, r, forward) {
			forward.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// losing returns a relay that delivers commits, but drops their responses while lose returns true.
func losing(t *testing.T, lose func() bool) string {
	return relay(t, func(_ http.ResponseWriter, r *http.Request, forward http.Handler) bool {
		if path.Base(r.URL.Path) == "Commit" && lose() {
			forward.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		return false
	})
}

func responding(t *testing.T, status int, body string) string {
	return relay(t, func(w http.ResponseWriter, _ *http.Request, _ http.Handler) bool {
		http.Error(w, body, status)
		return true
	})
}

func newClient(t *testing.T, config accede.Config) *accede.Client {
	client := must(accede.NewClient(config))
	t.Cleanup(client.Close)
	return client
}

func TestFailover(t *testing.T) {
	t.Parallel()
	var hung atomic.Int32
	addresses := []string{
		relay(t, func(_ http.ResponseWriter, r *http.Request, _ http.Handler) bool {
			hung.Add(1)
			io.Copy(io.Discard, r.Body)
			<-r.Context().Done()
			return true
		}),
		relay(t, func(http.ResponseWriter, *http.Request, http.Handler) bool { panic(http.ErrAbortHandler) }),
		responding(t, 503, `{"refusal": "NOT_LEADER", "message": "an election is in progress"}`),
		responding(t, 502, "<html>"),
		strings.TrimPrefix(os.Getenv("ACCEDE_COORDINATOR"), "http://"),
	}
	client := newClient(t, accede.Config{Coordinator: strings.Join(addresses, ", ")})
	for range 3 {
		check(t, client.Transaction(t.Context(), "failover", nothing))
	}
	equal(t, hung.Load(), 1)
}

func TestLostCommitResponseIsRetried(t *testing.T) {
	var commits atomic.Int32
	client := newClient(t, accede.Config{Coordinator: losing(t, func() bool { return commits.Add(1) < 3 })})
	check(t, client.Transaction(t.Context(), "retried", nothing))
	equal(t, commits.Load(), 3)
}

func TestUnknownOutcomeCanBeResolved(t *testing.T) {
	t.Parallel()
	client := newClient(t, accede.Config{Coordinator: losing(t, func() bool { return true }), CommitTimeout: time.Second})
	err := client.Transaction(t.Context(), "unknown", nothing)
	xid := as[*accede.OutcomeUnknownError](t, err).XID
	contains(t, err.Error(), "accede tx why "+xid.String())
	equal(t, errors.Is(err, context.DeadlineExceeded), false)
	check(t, must(accede.DefaultClient()).Commit(t.Context(), xid))
}

func TestTheDecisionCountsNotTheStatus(t *testing.T) {
	commit := func(body string) error {
		config := accede.Config{Coordinator: responding(t, 200, body), CommitTimeout: 2 * time.Second}
		return newClient(t, config).Commit(t.Context(), 7)
	}
	t.Parallel()
	check(t, commit(`{"xid": "7", "status": "STATUS_STUCK", "decision": "DECISION_COMMIT", "reason": null}`))
	as[*accede.RolledBackError](t, commit(`{"xid": "7", "status": "STATUS_STUCK", "decision": "DECISION_ROLL_BACK"}`))
	as[*accede.OutcomeUnknownError](t, commit(`{"xid": "7", "status": "STATUS_DELEGATED", "decision": "DECISION_UNSPECIFIED"}`))
}

func TestCancellationDuringTheCommitDoesNotHideTheOutcome(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	client := newClient(t, accede.Config{Coordinator: losing(t, func() bool { defer cancel(); return ctx.Err() == nil })})
	check(t, client.Transaction(ctx, "canceled-late", nothing))
}

func TestFailedRollbackKeepsTheError(t *testing.T) {
	address := relay(t, func(w http.ResponseWriter, r *http.Request, _ http.Handler) bool {
		if path.Base(r.URL.Path) != "RollBack" {
			return false
		}
		w.WriteHeader(http.StatusForbidden)
		return true
	})
	work := func(context.Context) error { return errSoldOut }
	equal(t, newClient(t, accede.Config{Coordinator: address}).Transaction(t.Context(), "fails", work), errSoldOut)
}

func TestCredentialsFromTheEnvironment(t *testing.T) {
	t.Setenv("ACCEDE_COORDINATOR", os.Getenv("ACCEDE_TEST_SECURE_COORDINATOR"))
	t.Setenv("ACCEDE_CLIENT_CA", os.Getenv("ACCEDE_TEST_CA_FILE"))
	t.Setenv("ACCEDE_CLIENT_TOKEN", os.Getenv("ACCEDE_TEST_TOKEN"))
	check(t, newClient(t, accede.Config{}).Transaction(t.Context(), "secure", nothing))
}

func TestTokenFileCanBeRotated(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	check(t, os.WriteFile(file, []byte("outdated-secret\n"), 0o600))
	client := newClient(t, accede.Config{
		Coordinator: os.Getenv("ACCEDE_TEST_SECURE_COORDINATOR"), CAFile: os.Getenv("ACCEDE_TEST_CA_FILE"), TokenFile: file,
	})
	text := as[*accede.BeginError](t, client.Transaction(t.Context(), "secure", nothing)).Error()
	contains(t, text, "HTTP 401")
	equal(t, strings.Contains(text, "outdated-secret"), false)
	check(t, os.WriteFile(file, []byte(os.Getenv("ACCEDE_TEST_TOKEN")+"\n"), 0o600))
	check(t, client.Transaction(t.Context(), "secure", nothing))
	utf16 := []byte{0xff, 0xfe}
	for _, letter := range []byte(os.Getenv("ACCEDE_TEST_TOKEN") + "\r\n") {
		utf16 = append(utf16, letter, 0)
	}
	check(t, os.WriteFile(file, utf16, 0o600))
	contains(t, as[*accede.BeginError](t, client.Transaction(t.Context(), "secure", nothing)).Error(), "save it as UTF-8")
}

func TestClientCertificate(t *testing.T) {
	t.Chdir(t.TempDir())
	check(t, cli("tls create . --members localhost --clients app").Run())
	check(t, os.WriteFile("clients", []byte("app decide\n"), 0o600))
	daemon := cli("serve --listen 127.0.0.1:0 --data-dir data --segment-bytes 8MiB " +
		"--clients-file clients --tls-ca ca.pem --tls-certificate localhost.pem --tls-key localhost.key")
	daemon.Stderr = must(os.Create("log"))
	check(t, daemon.Start())
	defer daemon.Wait()
	defer daemon.Process.Kill()
	var port []string
	await(t, "the coordinator listens", func() bool {
		port = regexp.MustCompile(`127\.0\.0\.1:([1-9]\d*)\D`).FindStringSubmatch(string(must(os.ReadFile("log"))))
		return port != nil
	})
	client := newClient(t, accede.Config{
		Coordinator: "https://localhost:" + port[1], CAFile: "ca.pem", CertificateFile: "app.pem", KeyFile: "app.key",
	})
	check(t, client.Transaction(t.Context(), "secure", nothing))
}

func TestUnknownAuthorityIsRejected(t *testing.T) {
	t.Parallel()
	client := newClient(t, accede.Config{Coordinator: os.Getenv("ACCEDE_TEST_SECURE_COORDINATOR")})
	contains(t, as[*accede.BeginError](t, client.Transaction(t.Context(), "secure", nothing)).Error(), "certificate")
}

func TestInvalidConfigurationIsRefusedWithoutItsSecrets(t *testing.T) {
	address := responding(t, 500, "")
	for part, config := range map[string]accede.Config{
		"not a coordinator address": {Coordinator: address + "/path"},
		"use http://HOST:PORT":      {Coordinator: address + ","},
		"must not contain":          {Coordinator: strings.Replace(address, "//", "//ann:secret@", 1)},
		"without TLS":               {Coordinator: strings.Replace(address, "127.0.0.1", "0.0.0.0", 1), Token: "secret"},
		"one line":                  {Token: "secret\nsecret"},
		"token file":                {TokenFile: "secret"},
		"no PEM certificate":        {CAFile: "go.mod"},
		"set both":                  {KeyFile: "secret"},
	} {
		_, err := accede.NewClient(config)
		contains(t, as[error](t, err).Error(), part)
		equal(t, strings.Contains(err.Error(), "secret"), false)
	}
}
