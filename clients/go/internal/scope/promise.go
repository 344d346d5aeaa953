package scope

import (
	"cmp"
	"math"
	"sync/atomic"
)

// Tick orders events within the process.
type Tick uint64

// Forever is later than every event.
const Forever Tick = math.MaxUint64

var clock atomic.Uint64

// Now returns a tick that is later than all earlier ones.
func Now() Tick { return Tick(clock.Add(1)) }

// Promise records that a response has vouched for the work that begins before the given tick. An
// HTTP status vouches [Forever], because the handler cannot take it back.
func (s *Scope) Promise(until Tick) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.promised = max(s.promised, until)
}

// Retract records that the response is an error, which vouches for nothing.
func (s *Scope) Retract() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.promised, s.lost = 0, nil
}

// StoreResult records that the result of an idempotency key vouches for the work that has begun so far.
// Neither an error response nor a retry takes that back: a duplicate would get the result without the work.
func (s *Scope) StoreResult() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stored = Now()
}

// HasPromised reports whether a response or a result has vouched for work that began at the given tick.
func (s *Scope) HasPromised(began Tick) bool {
	if !s.HasXID() {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return began < max(s.promised, s.stored)
}

// LoseSince is [Scope.Lose] for work that began at the given tick.
func (s *Scope) LoseSince(began Tick, attempt *Attempt, reason string) {
	s.mu.Lock()
	wasOpenAtKeyResult := began < s.stored
	if wasOpenAtKeyResult {
		s.reason = cmp.Or(s.reason, "a local transaction that was open when a key's result was stored did not "+
			"commit; begin it inside the function that has the key")
	}
	s.mu.Unlock()
	if !wasOpenAtKeyResult {
		s.Lose(attempt, reason)
	}
}

// Lose records that promised work did not happen. The attempt is nil outside Retry.
func (s *Scope) Lose(attempt *Attempt, reason string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lost == nil {
		s.lost = map[*Attempt]string{}
	}
	if s.lost[attempt] == "" {
		s.lost[attempt] = reason
	}
}

// Forgive forgets what an attempt has lost, because its work is repeated.
func (s *Scope) Forgive(attempt *Attempt) {
	s.NoteProgress()
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.lost, attempt)
	s.HasConflict.Store(false)
}
