package accedetest

import (
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// Less than the default timeout of go test, which would not explain the wait.
const turnTimeout = 5 * time.Minute

// turns has the names of the tests whose Env is running, outermost first.
var turns = struct {
	sync.Mutex
	holders []string
	ended   chan struct{} // closed and replaced when one of them ends
}{ended: make(chan struct{})}

// awaitTurn returns once only t and its parents have an Env, and keeps it so until t ends.
func awaitTurn(t testing.TB) {
	t.Helper()
	isOther := func(holder string) bool { return !strings.HasPrefix(t.Name()+"/", holder+"/") }
	turns.Lock()
	for slices.ContainsFunc(turns.holders, isOther) {
		holder, ended := turns.holders[len(turns.holders)-1], turns.ended
		turns.Unlock()
		select {
		case <-ended:
		case <-time.After(turnTimeout):
			t.Fatalf("the environment of %s has not ended after %v; call t.Parallel before Start, or share one "+
				"environment with Open", holder, turnTimeout)
		}
		turns.Lock()
	}
	turns.holders = append(turns.holders, t.Name())
	turns.Unlock()
	t.Cleanup(endTurn)
}

func endTurn() {
	turns.Lock()
	defer turns.Unlock()
	turns.holders = turns.holders[:len(turns.holders)-1]
	close(turns.ended)
	turns.ended = make(chan struct{})
}
