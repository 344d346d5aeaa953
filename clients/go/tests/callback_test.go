package tests

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"accede"
)

var callbacksSent atomic.Int32

// callback returns a request as the coordinator would send it. The fields are JSON.
func callback(xid, step, direction, fields string) *http.Request {
	body := fmt.Sprintf(`{"xid": %q, "branch": 3, "step": %q, "attempt": %d, "direction": %q, "results": {}, %s}`,
		xid, step, callbacksSent.Add(1), direction, fields)
	return signedBody(xid+"-3-"+direction, secrets[1], 0, body)
}

func responds(t *testing.T, handler http.Handler, r *http.Request, status int, text string) {
	t.Helper()
	response := httptest.NewRecorder()
	handler.ServeHTTP(response, r)
	contains(t, response.Body.String(), text)
	equal(t, response.Code, status)
}

func TestBadCallbacksAreRefusedBeforeAnyHandler(t *testing.T) {
	actions, _ := newActions(t)
	card, handler := defineCard(t, actions, cardOptions{}), accede.StrictHandler(actions)
	const id = someXID + "-3-compensate"
	body := string(must(io.ReadAll(callback(someXID, "card.charge", "compensate", `"input": 7`).Body)))
	consumed := signedBody(id, secrets[1], 0, body)
	io.ReadAll(consumed.Body)

	responds(t, handler, signedBody(id, secrets[1], 0, strings.Repeat(" ", 2<<20+1)), 413, "larger")
	responds(t, handler, consumed, 503, "already read")
	responds(t, handler, callback(someXID, "card.charge", "compensate", `"input": "7"`), 503, "input does not fit")
	responds(t, handler, callback(someXID, "card.charge", "compensate", `"input": null`), 503, "null is not")
	responds(t, handler, callback(someXID, "card.charge", "compensate", `"input": 7, "result": 7`), 503, "result does not fit")
	card.expect()
}

func TestPanicOfAStepIsAFailedAttempt(t *testing.T) {
	actions, _ := newActions(t)
	defineCard(t, actions, cardOptions{run: func(context.Context, int) error { panic("broken") }})
	rollBack(t, func(ctx context.Context) error {
		responds(t, actions, callback(accede.CurrentXID(ctx).String(), "card.charge", "run", `"input": 7`), 503, "broken")
		return nil
	})
}

func TestOnlyTheLatestCallbacksAreRemembered(t *testing.T) {
	actions, _ := newActions(t)
	const id = someXID + "-3-compensate"
	oldest := signedBody(id, secrets[1], 0, "")
	responds(t, actions, oldest, 400, "")
	for n := range 10_000 {
		if n == 9_999 {
			responds(t, actions, oldest, 401, "replay")
		}
		responds(t, actions, signedBody(id, secrets[1], 0, fmt.Sprint(n)), 400, "")
	}
	responds(t, actions, oldest, 400, "")
}

func TestStrictMiddlewareExpectsNoCallbackInAProcessWithoutActions(t *testing.T) {
	if !ranAlone(t) {
		equal(t, serve(accede.StrictHandler(http.NotFoundHandler()), "POST", "webhook-id", someXID+"-3-run").Code, 400)
	}
}

func TestStrictMiddlewareDoesNotMakeAnUnverifiedCallbackLocal(t *testing.T) {
	newActions(t)
	pool, rows := openPool(t, poolConfig(1)), newCustomers(t)
	serve(accede.Middleware{Strict: true}.Handler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		refused(t, errorOf(pool.Exec(r.Context(), insert, rows.email("smuggled"))))
	})), "POST", "webhook-id", someXID+"-3-run")
	rows.expect()
}
