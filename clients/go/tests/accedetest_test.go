package tests

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"os"
	"path"
	"runtime"
	"strings"
	"sync"
	"testing"

	"accede"
	"accede/accedepgx"
	"accede/accedetest"

	"github.com/jackc/pgx/v5"
)

// failures replaces a test that is expected to fail.
type failures struct {
	testing.TB
	text string
}

func (f *failures) Fatal(args ...any) { f.Fatalf("%s", fmt.Sprint(args...)) }

func (f *failures) Fatalf(format string, args ...any) {
	f.text = fmt.Sprintf(format, args...)
	runtime.Goexit()
}

func failureOf(t *testing.T, test func(testing.TB)) string {
	recorded := &failures{TB: t}
	var running sync.WaitGroup
	running.Go(func() { test(recorded) })
	running.Wait()
	return recorded.text
}

func newDatabaseURL() string {
	direct := os.Getenv("ACCEDE_TEST_DIRECT_URL")
	return strings.TrimSuffix(direct, path.Base(direct)) + "test_" + strings.ToLower(rand.Text())
}

func TestEnvironmentRunsAWholeOrder(t *testing.T) {
	t.Setenv("WEBHOOK_SECRET", secrets[0]) // each `accede dev` then has the same one
	// As a service would have them: created once, with the settings of production.
	card := defineCard(t, must(accede.NewActions(startServer(t, http.NotFoundHandler()), otherSecret)), cardOptions{confirms: true})
	earlier := accede.CurrentXID(finished(t))
	url := newDatabaseURL()
	for _, mode := range []string{"at", "at again", "held"} {
		t.Run(mode, func(t *testing.T) {
			t.Setenv("ACCEDE_CLIENT_TOKEN_FILE", path.Join(t.TempDir(), "missing"))
			t.Setenv("ACCEDE_TEST_DATABASE_URL", url)
			var env *accedetest.Env
			if mode == "held" {
				env = accedetest.Start(t, newDatabaseURL(), accedetest.WithMode(mode))
			} else {
				env = accedetest.Start(t, "")
			}
			card.t, card.calls = t, nil
			orderIn(t, env, card)
		})
	}
	equal(t, must(accede.OutcomeOf(t.Context(), earlier)), accede.RolledBack)
}

func orderIn(t *testing.T, env *accedetest.Env, card *card) {
	pool := must(accedepgx.NewPool(t.Context(), env.DatabaseURL))
	defer pool.Close()
	must(pool.Exec(accede.Job(t.Context()), "CREATE TABLE IF NOT EXISTS sale (id text PRIMARY KEY)"))
	verifier, mails := must(accede.NewVerifier(env.Secret)), make(journal, 9)
	env.Subscribe(t, "sold", startServer(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		mails <- string(must(verifier.Message(r.Header, must(io.ReadAll(r.Body)))).Body)
	})))
	sell := func(ctx context.Context) error {
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			return cmp.Or(errorOf(tx.Exec(ctx, "INSERT INTO sale VALUES ($1)", rand.Text())),
				errorOf(accedepgx.Publish(ctx, tx, accede.Message{Topic: "sold", Body: "thanks"})))
		})
	}
	order := func(ctx context.Context) error { return cmp.Or(card.charge(ctx), sell(ctx)) }
	for range 2 {
		check(t, accede.Transaction(t.Context(), "order", order,
			accede.WithKey("1"), accede.WithRequest(1), accede.WithDatabase(accedepgx.Database(pool))))
	}
	env.Settle(t)
	equal(t, fmt.Sprint(card.read(), " ", mails.read()), "[run 7 confirm 7] thanks")

	env.RolledBack(t, order)
	equal(t, fmt.Sprint(card.read()[2:], mails.read()), "[run 7 cancel 7]")
	contains(t, failureOf(t, func(failing testing.TB) {
		env.RolledBack(failing, func(context.Context) error { return sell(accede.Job(t.Context())) })
	}), "public.sale")
	equal(t, failureOf(t, func(failing testing.TB) {
		env.RolledBack(failing, func(context.Context) error { return errSoldOut })
	}), "sold out")
}

func TestSettleWaitsForHooksIgnoresEndedSubscriptionsAndNamesWhatIsStuck(t *testing.T) {
	env, hooks := accedetest.Start(t, newDatabaseURL()), make(journal, 9)
	check(t, accede.Transaction(t.Context(), "hooks", func(ctx context.Context) error {
		return asCalledService(ctx, nil, hooks.register)
	}))
	env.Settle(t)
	equal(t, hooks.read(), "first second")

	for _, suffix := range []string{"", "/events?token=1"} {
		t.Run("subscribes", func(t *testing.T) { env.Subscribe(t, "sold", startServer(t, http.NotFoundHandler())+suffix) })
	}
	tx := must(openWith(t, "pgx", env.DatabaseURL).BeginTx(accede.Job(t.Context()), nil))
	check(t, cmp.Or(errorOf(accede.Publish(t.Context(), tx, accede.PostgreSQL, accede.Message{Topic: "sold"})), tx.Commit()))
	env.Settle(t)

	actions, _ := newActions(t)
	action := defineFenced(actions, "stuck", false, func(context.Context, *accede.Call) error {
		return &accede.RefusedError{Reason: "out of order"}
	})
	as[*accede.RefusedError](t, accede.Transaction(t.Context(), "stuck", func(ctx context.Context) error { return errorOf(action.Call(ctx, 0)) }))
	contains(t, failureOf(t, env.Settle), "out of order")
}

func TestParallelTestsTakeTurns(t *testing.T) {
	url := newDatabaseURL()
	for range 2 {
		t.Run("", func(t *testing.T) {
			t.Parallel()
			env := accedetest.Start(t, url)
			env.RolledBack(t, nothing)
			equal(t, os.Getenv("ACCEDE_COORDINATOR"), env.Coordinator)
		})
	}
}

func TestEnvironmentSaysWhyItCannotStart(t *testing.T) {
	starts := func(url string, opts ...accedetest.Option) string {
		return failureOf(t, func(failing testing.TB) { accedetest.Start(failing, url, opts...) })
	}
	t.Setenv("ACCEDE_TEST_DATABASE_URL", "")
	contains(t, starts(""), "ACCEDE_TEST_DATABASE_URL")
	t.Setenv("ACCEDE_BIN", "")
	t.Setenv("PATH", t.TempDir())
	contains(t, starts(newDatabaseURL()), "ACCEDE_BIN")
	check(t, os.Symlink(os.Getenv("ACCEDE_TEST_DAEMON"), path.Join(os.Getenv("PATH"), "accede")))
	contains(t, starts(newDatabaseURL(), accedetest.WithMode("sideways")), "sideways")
}
