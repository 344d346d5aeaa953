package gate

import (
	"slices"
	"sort"
	"time"
)

const (
	// About 250 ms. Answers are counted, because time in which nobody asked says nothing about locks.
	answersPerStep       = 10
	endsBeforeLendingAll = 2
	idleAfter            = time.Second
	stallAfter           = 2 * time.Second
)

// queue decides which transaction may take a connection next. It does no I/O and has no lock. Call advance
// after each change. clients/testing/gate-events.txt lists the rules, with the events that every package replays.
type queue struct {
	now      func() time.Time
	poolSize int

	transactions  map[uint64]*transaction
	waiting       []*checkout // by XID, so the oldest come first
	inUse         int
	admitted      int
	admittedCalls int
	calm          calm
	needsSpare    bool // whether the last connection must never become usable
	busyAt        time.Time
	stalledSince  time.Time
}

// calm is what has happened since the gate was last idle, or heard of a lock wait.
type calm struct {
	answers   int
	ends      int // of admitted transactions
	growth    int // how many transactions are admitted for each usable connection
	stretches int // how often the size of a pool without a limit has doubled
}

// transaction has come to the gate, and still has an open scope.
type transaction struct {
	checkouts  map[*User][]*checkout // those that wait or have passed, for each open scope
	inUse      int
	isCalled   bool // it came as a request from another service
	isAdmitted bool
	isHolder   bool // others wait for its locks, so it may take the connections in reserve
}

// checkout is one request for a connection, until that is back in the pool.
type checkout struct {
	user          *User
	isReservation bool // see [User.Reserve]
	hasPassed     bool
	ready         chan struct{} // closed when the wait is over
}

func newQueue(now func() time.Time) *queue {
	return &queue{now: now, transactions: map[uint64]*transaction{}, calm: calm{growth: 1}}
}

func (q *queue) add(user *User) *checkout {
	q.noteActivity()
	if len(q.waiting) == 0 {
		q.stalledSince = q.now()
	}
	t := q.transactions[user.XID]
	if t == nil {
		t = &transaction{checkouts: map[*User][]*checkout{}, isCalled: user.IsCalled}
		q.transactions[user.XID] = t
	}
	c := &checkout{user: user, ready: make(chan struct{})}
	t.checkouts[user] = append(t.checkouts[user], c)
	at := sort.Search(len(q.waiting), func(i int) bool { return q.waiting[i].user.XID > user.XID })
	q.waiting = slices.Insert(q.waiting, at, c)
	// A transaction that keeps its connection may be waiting for this checkout.
	if t.inUse > 0 || (t.isCalled && q.admitted > q.admittedCalls) {
		q.needsSpare = true
	}
	return c
}

// remove forgets a checkout, whether it waits or has passed. This can be repeated.
func (q *queue) remove(c *checkout) {
	t := q.transactions[c.user.XID]
	if t == nil || !slices.Contains(t.checkouts[c.user], c) {
		return
	}
	q.noteActivity()
	q.drop(t, c)
	t.checkouts[c.user] = slices.DeleteFunc(t.checkouts[c.user], func(other *checkout) bool { return other == c })
	if c.user.IsEndless && len(t.checkouts[c.user]) == 0 {
		q.end(c.user)
	}
}

func (q *queue) drop(t *transaction, c *checkout) {
	if c.hasPassed {
		q.inUse--
		t.inUse--
		return
	}
	q.waiting = slices.DeleteFunc(q.waiting, func(other *checkout) bool { return other == c })
	close(c.ready)
}

// end stops counting a user. Its waiters go on uncounted, like any checkout after the end of a scope.
func (q *queue) end(user *User) {
	q.noteActivity()
	t := q.transactions[user.XID]
	for _, c := range t.checkouts[user] {
		q.drop(t, c)
	}
	if delete(t.checkouts, user); len(t.checkouts) > 0 {
		return
	}
	delete(q.transactions, user.XID)
	if t.isAdmitted {
		q.admitted--
		q.calm.ends++
		if t.isCalled {
			q.admittedCalls--
		}
	}
}

// followAdvice takes an answer of the coordinator. Only a pool without a limit can stretch.
func (q *queue) followAdvice(advice Advice, canStretch bool) {
	for _, xid := range advice.Holders {
		q.makeHolder(xid)
	}
	if advice.IsContended {
		q.calm, q.stalledSince = calm{growth: 1}, q.now()
		return
	}
	q.calm.answers++
	q.advance()
	if q.calm.answers%answersPerStep == 0 && len(q.waiting) > 0 {
		q.grow(canStretch)
		q.advance()
	}
	// The admitted transactions may be waiting for a waiter, in a way that the coordinator cannot see.
	if len(q.waiting) > 0 && q.now().Sub(q.stalledSince) >= stallAfter {
		first := slices.IndexFunc(q.waiting, q.isAdmitted)
		q.makeHolder(q.waiting[max(0, first)].user.XID)
	}
}

func (q *queue) grow(canStretch bool) {
	switch hasFree := q.inUse < q.usable(); {
	// The admitted transactions are busy elsewhere, as in a call to another service.
	case hasFree && q.isFull():
		q.calm.growth *= 2
	// Not at the first step, because held sessions need up to 400 ms to report a lock wait.
	case !hasFree && canStretch && q.calm.answers > answersPerStep:
		q.calm.stretches++
	}
}

// advance lets the waiters pass that now can, the admitted ones first.
func (q *queue) advance() {
	q.waiting = slices.DeleteFunc(q.waiting, func(c *checkout) bool { return q.isAdmitted(c) && q.tryPass(c) })
	q.waiting = slices.DeleteFunc(q.waiting, q.tryPass)
}

func (q *queue) size() int { return q.poolSize << q.calm.stretches }

// base leaves a reserve for the holders of locks, and for work without an XID.
func (q *queue) base() int { return max(1, q.poolSize-max(2, q.poolSize/5)) }

// usable is how many connections the transactions' first checkouts may occupy.
func (q *queue) usable() int {
	switch steps := q.calm.answers / answersPerStep; {
	// The first lock waits of a rush may not have been reported yet, but a rush ends slowly.
	case steps >= 2 && q.calm.ends >= endsBeforeLendingAll && !q.needsSpare:
		return q.size()
	case steps >= 1:
		return q.size() - 1
	}
	return q.base()
}

func (q *queue) isFull() bool { return q.admitted >= q.usable()*q.calm.growth }

func (q *queue) isAdmitted(c *checkout) bool { return q.transactions[c.user.XID].isAdmitted }

func (q *queue) mayPass(t *transaction) bool {
	// Unless one call can always get in, two services that call each other while they keep their
	// connections would advance only when their gates stall.
	isOnlyCall := t.isCalled && (q.admittedCalls == 0 || (q.admittedCalls == 1 && t.isAdmitted))
	switch {
	case t.isHolder:
		return true
	case t.inUse > 0 || isOnlyCall:
		return q.inUse < max(q.size()-1, min(q.size(), q.usable()+1))
	}
	return q.inUse < q.usable() && (t.isAdmitted || !q.isFull())
}

func (q *queue) tryPass(c *checkout) bool {
	t := q.transactions[c.user.XID]
	if !q.mayPass(t) {
		return false
	}
	q.admit(t)
	q.inUse++
	t.inUse++
	q.stalledSince = q.now()
	c.hasPassed = true
	close(c.ready)
	return true
}

func (q *queue) admit(t *transaction) {
	if !t.isAdmitted {
		t.isAdmitted = true
		q.admitted++
		if t.isCalled {
			q.admittedCalls++
		}
	}
}

func (q *queue) makeHolder(xid uint64) {
	// Its scope may have ended during the report.
	if t := q.transactions[xid]; t != nil {
		t.isHolder = true
		q.admit(t)
	}
}

// noteActivity precedes a change. A rush that comes after a pause must find the whole reserve.
func (q *queue) noteActivity() {
	if len(q.waiting) > 0 || max(q.inUse, q.admitted) > q.base() {
		q.busyAt = q.now()
	} else if q.now().Sub(q.busyAt) >= idleAfter {
		q.calm = calm{growth: 1}
	}
}
