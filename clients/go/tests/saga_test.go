package tests

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"accede"
)

func TestSagaPassesResultsBetweenServices(t *testing.T) {
	card := newCard(t, cardOptions{})
	other, url := newActions(t)
	accede.Define(other, "mail", accede.Action[receipt, receipt]{
		Run: func(_ context.Context, call *accede.Call, input receipt) (receipt, error) {
			input.Number += int64(len(call.Results))
			return input, call.Results.Decode("card.charge#tip", &input.Note)
		},
		Cancel: echoing[receipt](nil).Cancel,
	})
	results := must(losingFirst(t, "StartSaga").RunSaga(t.Context(), "trip", []accede.Step{
		card.Step(1),
		card.Step(1).Label("tip").After(),
		accede.RemoteStep(url, "mail", map[string]any{"Number": 1 << 60}).After("card.charge#tip"),
	}))
	var tip string
	var mailed receipt
	check(t, errors.Join(results.Decode("card.charge#tip", &tip), results.Decode("mail", &mailed)))
	equal(t, mailed, receipt{1<<60 + 1, tip})
	equal(t, must(accede.OutcomeOf(t.Context(), must(accede.ParseXID(tip[:16])))), accede.Committed)
	card.expect("run 1", "run 1")
	contains(t, fmt.Sprint(results.Decode("hotel", &tip)), "no result")
	contains(t, fmt.Sprint(results.Decode("mail", new(any))), "would round")
	contains(t, fmt.Sprint(results.Decode("mail", mailed)), "pass a pointer")
}

func TestSagaRetriesForwardAndOutlivesItsCaller(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	var attempts atomic.Int32
	card := newCard(t, cardOptions{run: func(context.Context, int) error {
		cancel()
		return map[int32]error{1: errSoldOut}[attempts.Add(1)]
	}})
	xid := as[*accede.OutcomeUnknownError](t, errorOf(accede.RunSaga(ctx, "trip", []accede.Step{card.Step(1).Attempts(1).RetryForward()}))).XID
	await(t, "it has committed", func() bool { return must(accede.OutcomeOf(t.Context(), xid)) == accede.Committed })
}

func TestSagaRollsBackAtItsTimeout(t *testing.T) {
	t.Parallel()
	card := newCard(t, cardOptions{run: func(context.Context, int) error { return errSoldOut }})
	_, err := accede.RunSaga(t.Context(), "trip", []accede.Step{card.Step(1).RetryForward()}, accede.WithTimeout(time.Second))
	equal(t, as[*accede.RolledBackError](t, err).Code(), "TIMED_OUT")
}

func TestBadPlanIsRefusedBeforeAnyStep(t *testing.T) {
	card, url := newCard(t, cardOptions{}), newReceiverURL()
	for reason, step := range map[string]accede.Step{
		"cannot be a step":     newCard(t, cardOptions{confirms: true}).Step(1).Label("b"),
		"same name":            card.Step(2),
		"not an earlier step":  card.Step(2).Label("b").After("card.charge#b"),
		"attempt timeout":      card.Step(2).Label("b").AttemptTimeout(0),
		"at least one attempt": card.Step(2).Label("b").Attempts(0),
		"it is empty":          {},
		"the URL is not":       accede.RemoteStep("hotels", "book", 1),
		"the name is not":      accede.RemoteStep(url, "../book", 1),
		"cents is left out":    accede.RemoteStep(url, "book", hidden{"a", 1}),
		"saga_callbacks":       accede.RemoteStep(startServer(t, http.NotFoundHandler()), "book", 1),
	} {
		contains(t, as[*accede.ActionError](t, errorOf(accede.RunSaga(t.Context(), "trip", []accede.Step{card.Step(1), step}))).Error(), reason)
	}
	contains(t, fmt.Sprint(errorOf(accede.RunSaga(t.Context(), "trip", nil))), "at least one step")
	contains(t, fmt.Sprint(errorOf(accede.RunSaga(t.Context(), "trip", []accede.Step{card.Step(1)}, accede.WithKey("a")))), "WithKey")
	card.expect()
}
