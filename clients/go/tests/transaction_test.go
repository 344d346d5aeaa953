package tests

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"accede"
)

func TestSuccessCommits(t *testing.T) {
	var xid accede.XID
	check(t, accede.Transaction(t.Context(), "place-order", func(ctx context.Context) error {
		xid = accede.CurrentXID(ctx)
		return nil
	}))
	contains(t, why(xid), "(place-order) has committed")
}

func TestFailuresRollBackAndReachTheCaller(t *testing.T) {
	long := errors.New("sold\n\x00out \xff" + strings.Repeat("ä", 1<<20))
	cases := map[string]struct {
		fail   func(cancel func()) error
		want   any
		reason string
	}{
		"error":      {func(func()) error { return errSoldOut }, errSoldOut, "sold out"},
		"long error": {func(func()) error { return long }, long, "sold out ää"},
		"panic":      {func(func()) error { panic("broken") }, "broken", "panicked"},
		"Goexit":     {func(func()) error { runtime.Goexit(); return nil }, nil, "goroutine exited"},
		"cancel":     {func(cancel func()) error { cancel(); return nil }, context.Canceled, "context canceled"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			var xid accede.XID
			ended := make(chan any, 2)
			go func() {
				defer func() { ended <- recover() }()
				ended <- accede.Transaction(ctx, name, func(ctx context.Context) error {
					xid = accede.CurrentXID(ctx)
					return c.fail(cancel)
				})
			}()
			equal(t, <-ended, c.want)
			contains(t, why(xid), "has rolled back")
			contains(t, why(xid), c.reason)
		})
	}
}

func TestNestedTransactionJoinsUnlessSuspended(t *testing.T) {
	var outer, joined, separate accede.XID
	rolledBack(t, accede.Transaction(t.Context(), "outer", func(ctx context.Context) error {
		outer = accede.CurrentXID(ctx)
		equal(t, accede.Transaction(ctx, "joined", func(ctx context.Context) error {
			joined = accede.CurrentXID(ctx)
			return errSoldOut
		}), errSoldOut)
		check(t, accede.Transaction(accede.Suspend(ctx), "separate", func(ctx context.Context) error {
			separate = accede.CurrentXID(ctx)
			return nil
		}))
		return nil
	}), `"joined" failed: sold out`)
	equal(t, joined, outer)
	equal(t, must(accede.OutcomeOf(t.Context(), outer)), accede.RolledBack)
	equal(t, must(accede.OutcomeOf(t.Context(), separate)), accede.Committed)
}

func TestRollBackOnlyReachesTheOwnerThroughWithXID(t *testing.T) {
	equal(t, errors.Is(accede.RollBackOnly(t.Context(), "no"), accede.ErrNoTransaction), true)
	rolledBack(t, accede.Transaction(t.Context(), "asks", func(ctx context.Context) error {
		check(t, accede.RollBackOnly(accede.WithXID(t.Context(), accede.CurrentXID(ctx)), "first"))
		return accede.RollBackOnly(ctx, "second")
	}), "first")
}

func TestClientRollsBackAndWaitsForTheUndo(t *testing.T) {
	pool, client := openPool(t, poolConfig(1)), must(accede.DefaultClient())
	rolledBack(t, accede.Transaction(t.Context(), "interrupted", func(ctx context.Context) error {
		email, xid := newCustomers(t).email("undone"), accede.CurrentXID(ctx)
		must(pool.Exec(ctx, insert, email))
		equal(t, must(client.Outcome(ctx, xid)), accede.Active)
		equal(t, must(client.RollBack(ctx, xid, "by hand", accede.WithUndoWait(time.Minute))), accede.RolledBack)
		equal(t, must(pool.Exec(t.Context(), "SELECT FROM customer WHERE email = $1", email)).RowsAffected(), 0)
		return nil
	}), "by hand")
}

func TestEveryReasonOfTheProtocolHasAText(t *testing.T) {
	proto := string(must(os.ReadFile(os.Getenv("ACCEDE_TEST_PROTO"))))
	_, proto, _ = strings.Cut(proto, "message RollBackReason")
	proto, _, _ = strings.Cut(proto, "}")
	codes := regexp.MustCompile(`([A-Z_]+) = \d`).FindAllStringSubmatch(proto, -1)
	equal(t, len(codes) > 8, true)
	for _, code := range codes {
		equal(t, strings.Contains((&accede.RolledBackError{Reason: code[1]}).Error(), code[1]), false)
	}
}

func TestTimeoutIsReportedAsRolledBack(t *testing.T) {
	var xid accede.XID
	err := accede.Transaction(t.Context(), "slow", func(ctx context.Context) error {
		xid = accede.CurrentXID(ctx)
		await(t, "it times out", func() bool { return strings.Contains(why(xid), "has rolled back") })
		return nil
	}, accede.WithTimeout(time.Millisecond))
	equal(t, *as[*accede.RolledBackError](t, err), accede.RolledBackError{XID: xid, Reason: "TIMED_OUT"})
	contains(t, err.Error(), "timed out")
}

func TestWorkDoesNotRunIfBeginFails(t *testing.T) {
	work := func(context.Context) error { panic("must not run") }
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for part, err := range map[string]error{
		"at most 128":      accede.Transaction(t.Context(), strings.Repeat("n", 129), work),
		"0s is not":        accede.Transaction(t.Context(), "n", work, accede.WithTimeout(0)),
		"25h0m0s is not":   accede.Transaction(t.Context(), "n", work, accede.WithTimeout(25*time.Hour)),
		"context canceled": accede.Transaction(canceled, "n", work),
	} {
		contains(t, as[*accede.BeginError](t, err).Error(), part)
	}
}

func TestXIDTravelsInJSON(t *testing.T) {
	sent := [2]accede.XID{0x000c1f40a2e00001, 0}
	text := must(json.Marshal(sent))
	equal(t, string(text), `["000c1f40a2e00001",""]`)
	var received [2]accede.XID
	check(t, json.Unmarshal(text, &received))
	equal(t, received, sent)
}

func TestInnerTransactionMayReportItsResultJustBeforeItEnds(t *testing.T) {
	// With one processor, the outer function then returns first.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	check(t, accede.Transaction(t.Context(), "waits", func(ctx context.Context) error {
		result := make(chan error)
		go accede.Transaction(ctx, "reports", func(context.Context) error {
			result <- nil
			runtime.Gosched()
			return nil
		})
		return <-result
	}))
}

func TestUnawaitedInnerTransactionIsPending(t *testing.T) {
	rolledBack(t, accede.Transaction(t.Context(), "hurries", func(ctx context.Context) error {
		began := make(chan struct{})
		go accede.Transaction(ctx, "detached", func(context.Context) error {
			close(began)
			<-t.Context().Done()
			return nil
		})
		<-began
		return nil
	}), `the inner transaction "detached" was still`)
}
