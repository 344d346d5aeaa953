package hooks

import (
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"
)

const (
	firstPause   = 10 * time.Millisecond
	longestPause = time.Second
	// The coordinator forgets an outcome after this time.
	retention      = 10 * time.Minute
	longestTimeout = 24 * time.Hour
	warningPause   = time.Minute
)

var errTimeout = errors.New("the coordinator has not answered in time")

// watchers wait for the decision of one transaction.
type watchers struct {
	hooks []Hook
	waits []*List
}

var poller = struct {
	sync.Mutex
	watchers map[string]*watchers // by XID; each entry has one goroutine
	warned   time.Time
	turns    chan struct{} // limits the requests that are in flight at once
}{watchers: map[string]*watchers{}, turns: make(chan struct{}, 8)}

func watch(list *List, add func(*watchers)) {
	poller.Lock()
	defer poller.Unlock()
	if poller.watchers[list.XID] == nil {
		poller.watchers[list.XID] = new(watchers)
		go poll(list)
	}
	add(poller.watchers[list.XID])
}

func poll(list *List) {
	end := list.Deadline.Add(retention)
	if list.Deadline.IsZero() {
		end = time.Now().Add(longestTimeout)
	}
	for pause := firstPause; ; pause = min(2*pause, longestPause) {
		time.Sleep(pause)
		poller.turns <- struct{}{}
		answer := list.Ask()
		<-poller.turns
		if answer.Decision == Undecided && answer.Err != nil {
			warn(list.XID, answer.Err)
		}
		if answer.Decision == Undecided && time.Now().After(end) {
			answer = Answer{Decision: Unknown, Err: errTimeout}
		}
		if !deliver(list.XID, answer) {
			return
		}
	}
}

// deliver reports whether anybody needs another answer.
func deliver(xid string, answer Answer) bool {
	poller.Lock()
	defer poller.Unlock()
	w := poller.watchers[xid]
	w.waits = slices.DeleteFunc(w.waits, func(list *List) bool { return list.hear(answer) })
	if answer.Decision != Undecided && len(w.hooks) > 0 {
		if answer.Decision == Unknown {
			slog.Error("accede: dropping hooks, because the coordinator does not know their transaction or has not "+
				"answered in time; check ACCEDE_COORDINATOR", "xid", xid, "hooks", len(w.hooks))
		}
		go settle(xid, w.hooks, answer.Decision)
		w.hooks = nil
	}
	if len(w.hooks) > 0 || len(w.waits) > 0 {
		return true
	}
	delete(poller.watchers, xid)
	return false
}

func warn(xid string, err error) {
	poller.Lock()
	isDue := time.Since(poller.warned) > warningPause
	if isDue {
		poller.warned = time.Now()
	}
	poller.Unlock()
	if isDue {
		slog.Warn("accede: hooks or goroutines are waiting, because the coordinator cannot be asked for an outcome; "+
			"check ACCEDE_COORDINATOR in this service", "xid", xid, "error", err)
	}
}
