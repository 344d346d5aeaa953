package sqlconn

import (
	"context"
	"database/sql"
	"errors"
	"sync"
	"time"
)

const roomPause = 2 * time.Millisecond

// Slots keeps waiters from starving a [sql.DB], which calls its driver only after it has given the caller
// one of the slots of SetMaxOpenConns. The limit is one higher for each waiter. A nil *Slots lends nothing.
type Slots struct {
	db   *sql.DB
	turn chan struct{} // for taking a slot back

	mu     sync.Mutex
	lent   int
	limit  int // the application's, or zero
	raised int // the database's, when it was last seen
}

// NewSlots returns the slots of a database.
func NewSlots(db *sql.DB) *Slots { return &Slots{db: db, turn: make(chan struct{}, 1)} }

// AreLent reports whether anybody waits.
func (s *Slots) AreLent() bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lent > 0
}

// Limit returns the application's limit, or zero if there is none.
func (s *Slots) Limit() int { return s.lend(0) }

// lend takes a negative count to end loans, and returns the application's limit.
func (s *Slots) lend(count int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if current := s.db.Stats().MaxOpenConnections; current != s.raised {
		s.limit, s.raised = current, current
	}
	if s.lent += count; s.limit > 0 && s.raised != s.limit+s.lent {
		s.raised = s.limit + s.lent
		s.db.SetMaxOpenConns(s.raised)
	}
	return s.limit
}

// LendDuring lets others use the caller's slot during wait, and then waits until the slot is free again.
func (s *Slots) LendDuring(ctx context.Context, wait func(context.Context) error) error {
	if s == nil {
		return wait(ctx)
	}
	if s.lend(1) > 0 {
		waking, stop := context.WithCancel(context.WithValue(context.Background(), wakeKey{}, true))
		defer stop()
		go s.wake(waking)
	}
	if err := wait(ctx); err != nil {
		s.lend(-1)
		return err
	}
	return s.takeBack(ctx)
}

// wakeKey marks the context of wake.
type wakeKey struct{}

var errOnlyWaking = errors.New("no connection is needed")

// wake serves the callers that are queued in the database. SetMaxOpenConns does not, but a failure to connect does.
func (s *Slots) wake(ctx context.Context) {
	if conn, err := s.db.Conn(ctx); err == nil {
		conn.Close()
	}
}

// takeBack serves one waiter at a time, because all that one decision releases would exceed the limit together.
func (s *Slots) takeBack(ctx context.Context) error {
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-ctx.Done():
	}
	for s.lend(-1); ctx.Err() == nil; time.Sleep(roomPause) {
		if stats := s.db.Stats(); stats.MaxOpenConnections == 0 || stats.InUse <= stats.MaxOpenConnections {
			break
		}
	}
	return ctx.Err()
}
