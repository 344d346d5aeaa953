// Package process has the facts that hold for all goroutines of the process.
package process

import (
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
)

var (
	hasHadXID, isServing, hasWarned atomic.Bool
	// The requests in flight that may write, and whose callers have lost their XIDs.
	lostRequests atomic.Int64

	optOuts struct {
		sync.Mutex
		names map[string]bool
	}
)

// NoteXID must precede all code that runs under an XID.
func NoteXID() { hasHadXID.Store(true) }

// StartLostRequest records a request whose caller has lost its XID, until the result is called.
func StartLostRequest() (end func()) {
	lostRequests.Add(1)
	return func() { lostRequests.Add(-1) }
}

// NeedsMarks reports whether code without a context may have lost an XID. Otherwise its work is ordinary.
func NeedsMarks() bool { return hasHadXID.Load() || lostRequests.Load() > 0 }

// NoteRequest records that the process is a server, which may get an XID at any time.
func NoteRequest() { isServing.Store(true) }

// WarnOfUnmarkedWrite logs a server's first write that passes only because [NeedsMarks] is false.
func WarnOfUnmarkedWrite(describe func() string) {
	if isServing.Load() && !hasWarned.Swap(true) {
		slog.Warn("accede: this write has no XID and no mark, so it will be refused once the process has taken part in a "+
			"global transaction; pass the request's context, or one from accede.Job or accede.Local", "statement", describe())
	}
}

// OptOut records the use of an option that is less safe than the default.
func OptOut(name string) {
	optOuts.Lock()
	defer optOuts.Unlock()
	if optOuts.names == nil {
		optOuts.names = map[string]bool{}
	}
	optOuts.names[name] = true
}

// OptOuts returns those options in order.
func OptOuts() []string {
	optOuts.Lock()
	defer optOuts.Unlock()
	return slices.Sorted(maps.Keys(optOuts.names))
}
