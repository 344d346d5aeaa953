package hooks

import (
	"cmp"
	"fmt"
	"time"
)

const (
	longestSilence = 10 * time.Second
	// The undo may be blocked by a local transaction that the waiting goroutine has left open.
	longestUndo = 5 * time.Second
)

// wait is shared by all goroutines that outlive one scope. The list's lock guards it.
type wait struct {
	done    chan struct{}
	outcome Answer      // undecided until done is closed
	silence *time.Timer // restarted by each answer
	failure error       // of the last question
	undoEnd time.Time
}

// Outcome returns what is known, without asking. If its decision is [Unknown], its error says why.
func (l *List) Outcome() Answer {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.decision != Undecided {
		return Answer{Decision: l.decision}
	}
	return l.wait.outcome
}

// Await returns a channel that closes when a commit's rows are visible, a rollback's are restored,
// or the outcome cannot be learned.
func (l *List) Await() <-chan struct{} {
	l.mu.Lock()
	isFirst := l.wait.done == nil
	if isFirst {
		l.wait.done = make(chan struct{})
		l.wait.silence = time.AfterFunc(longestSilence, l.giveUp)
	}
	l.mu.Unlock()
	if isFirst {
		watch(l, func(w *watchers) { w.waits = append(w.waits, l) })
	}
	return l.wait.done
}

// hear takes each answer of the poller, and reports whether the wait is over.
func (l *List) hear(answer Answer) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	w := &l.wait
	if w.failure = answer.Err; answer.Err == nil {
		w.silence.Reset(longestSilence)
	}
	if answer.IsUndoing {
		w.undoEnd = cmp.Or(w.undoEnd, time.Now().Add(longestUndo))
	}
	if answer.IsRefusal {
		answer.Decision = Unknown
	}
	if answer.Decision != Undecided && (!answer.IsUndoing || time.Now().After(w.undoEnd)) {
		w.end(answer)
	}
	return w.outcome.Decision != Undecided
}

func (l *List) giveUp() {
	l.mu.Lock()
	defer l.mu.Unlock()
	err := fmt.Errorf("no answer for %v: %w", longestSilence, cmp.Or(l.wait.failure, errTimeout))
	l.wait.end(Answer{Decision: Unknown, Err: err})
}

func (w *wait) end(outcome Answer) {
	w.silence.Stop()
	if w.outcome.Decision == Undecided {
		w.outcome = outcome
		close(w.done)
	}
}
