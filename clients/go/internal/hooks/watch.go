package hooks

import (
	"log/slog"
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

var poller = struct {
	sync.Mutex
	hooks  map[string][]Hook // by XID; each entry has one goroutine
	warned time.Time
	turns  chan struct{} // limits the requests that are in flight at once
}{hooks: map[string][]Hook{}, turns: make(chan struct{}, 8)}

func watch(list *List, hooks []Hook) {
	poller.Lock()
	defer poller.Unlock()
	earlier, isPolled := poller.hooks[list.XID]
	poller.hooks[list.XID] = append(earlier, hooks...)
	if !isPolled {
		go follow(list)
	}
}

func follow(list *List) {
	decision := poll(list)
	poller.Lock()
	hooks := poller.hooks[list.XID]
	delete(poller.hooks, list.XID)
	poller.Unlock()
	if decision != Commit && decision != RollBack {
		slog.Error("accede: dropping hooks, because the coordinator does not know their transaction or has not "+
			"answered in time; check ACCEDE_COORDINATOR", "xid", list.XID, "hooks", len(hooks))
	}
	settle(list.XID, hooks, decision)
}

func poll(list *List) Decision {
	end := list.Deadline.Add(retention)
	if list.Deadline.IsZero() {
		end = time.Now().Add(longestTimeout)
	}
	for pause := firstPause; ; pause = min(2*pause, longestPause) {
		time.Sleep(pause)
		poller.turns <- struct{}{}
		decision, err := list.Ask()
		<-poller.turns
		if err != nil {
			warn(list.XID, err)
		}
		if decision != Undecided || time.Now().After(end) {
			return decision
		}
	}
}

func warn(xid string, err error) {
	poller.Lock()
	isDue := time.Since(poller.warned) > warningPause
	if isDue {
		poller.warned = time.Now()
	}
	poller.Unlock()
	if isDue {
		slog.Warn("accede: hooks are waiting, because the coordinator cannot be asked for an outcome; "+
			"check ACCEDE_COORDINATOR in this service", "xid", xid, "error", err)
	}
}
