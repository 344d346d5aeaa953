// Package gate has the pool gate, which admits fewer transactions to a pool than it has connections.
// A transaction that waits for a lock occupies a connection, so the waiters could otherwise leave none
// for the lock's holder.
package gate

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"sort"
	"sync"
	"time"
)

const (
	// A smaller pool has no connection to spare.
	minSize = 3
	// The initial size of a pool without a limit. A few replicas and a proxy's 50 held sessions must
	// fit into a server's default of 100 connections.
	unlimitedSize = 10
	defaultWait   = time.Minute
)

// Stats returns a pool's maximum size, or zero if it has none, and how many connections are out.
// Without a maximum, only those count that are still being opened.
type Stats func() (size, inUse int)

// Gate stands before one pool.
type Gate struct {
	name  string
	stats Stats // not called under mu, because the pool has a lock of its own

	mu          sync.Mutex
	poolSize    int
	stretches   int // how often the size has doubled; see follow
	raisedLimit int
	inUse       int
	admitted    int
	calls       int // the admitted members that came as called requests
	misses      int // see isRarelyUsed
	members     map[uint64]*member
	waiters     []*Ticket // by XID, so the oldest come first
	isReporting bool
	isContended bool // by the last answer, while anybody waits
	hasPassed   bool // since the last report
}

// member is a transaction that has come to the gate, and still has an open scope.
type member struct {
	tickets              map[*User][]*Ticket // those that wait or have passed, for each open scope
	inUse                int
	isAdmitted, isHolder bool
	isCalled             bool
	hasReserved, hasUsed bool // only at a [SQL] gate
}

// Ticket stands for one checkout. It is nil if the gate does not count that checkout.
type Ticket struct {
	gate      *Gate
	user      *User
	member    *member
	hasPassed bool
	ready     chan struct{} // closed when the wait is over
}

// New returns a gate. The kind of its pool is for operators.
func New(kind string, stats Stats) *Gate {
	host, _ := os.Hostname()
	name := fmt.Sprintf("%s of process %d on %s", kind, os.Getpid(), host)
	return &Gate{name: name, stats: stats, members: map[uint64]*member{}}
}

// Enter waits until the user, which may be nil, can take a connection.
func (g *Gate) Enter(ctx context.Context, user *User) (*Ticket, error) {
	ticket, mayGo := g.arrive(user)
	if mayGo {
		return ticket, nil
	}
	ctx, cancel := context.WithDeadline(ctx, cmp.Or(user.Deadline, time.Now().Add(defaultWait)))
	defer cancel()
	select {
	case <-ticket.ready:
		return ticket, nil
	case <-ctx.Done():
		ticket.Release()
		return nil, fmt.Errorf("transaction %016x was still waiting for one of the %d connections of the pool %s: %w; "+
			"run `accede tx why %016[1]x`, and shorten the transactions ahead of it or enlarge the pool",
			user.XID, g.currentPoolSize(), g.name, ctx.Err())
	}
}

func (g *Gate) currentPoolSize() int {
	size, _ := g.stats()
	return cmp.Or(size, unlimitedSize)
}

func (g *Gate) arrive(user *User) (ticket *Ticket, mayGo bool) {
	if user == nil {
		return nil, true
	}
	size := g.currentPoolSize()
	g.mu.Lock()
	defer g.mu.Unlock()
	if size < minSize || !user.visit(g) {
		return nil, true
	}
	g.poolSize = size
	m := g.members[user.XID]
	if m == nil {
		m = &member{tickets: map[*User][]*Ticket{}, isCalled: user.IsCalled}
		g.members[user.XID] = m
	}
	ticket = &Ticket{gate: g, user: user, member: m, ready: make(chan struct{})}
	m.tickets[user] = append(m.tickets[user], ticket)
	if g.tryPass(ticket) {
		return ticket, true
	}
	at := sort.Search(len(g.waiters), func(i int) bool { return g.waiters[i].user.XID > user.XID })
	g.waiters = slices.Insert(g.waiters, at, ticket)
	if !g.isReporting {
		g.isReporting = true
		go g.reportWaits()
	}
	return ticket, false
}

func (g *Gate) size() int { return g.poolSize << g.stretches }

// baseOf leaves a reserve for the holders of locks, and for work without an XID.
func baseOf(size int) int { return max(1, size-max(2, size/5)) }

func (g *Gate) base() int { return baseOf(g.size()) }

func (g *Gate) limit() int { return max(g.base(), g.raisedLimit) }

func (g *Gate) resetLimit() { g.raisedLimit, g.stretches = 0, 0 }

func (g *Gate) mayPass(m *member) bool {
	// Unless one call can always get in, two services that call each other while they hold their
	// connections would advance only when their gates stall.
	isOnlyCall := m.isCalled && (g.calls == 0 || (g.calls == 1 && m.isAdmitted))
	switch {
	case m.isHolder || g.isRarelyUsed():
		return true
	// A member may not return its first connection before it has had a second one.
	case m.inUse > 0 || isOnlyCall:
		return g.inUse < g.size()-1
	}
	return g.inUse < g.base() && (m.isAdmitted || g.admitted < g.limit())
}

func (g *Gate) tryPass(ticket *Ticket) bool {
	m := ticket.member
	if !g.mayPass(m) {
		return false
	}
	g.admit(m)
	g.inUse++
	m.inUse++
	ticket.hasPassed, g.hasPassed = true, true
	close(ticket.ready)
	return true
}

func (g *Gate) admit(m *member) {
	if !m.isAdmitted {
		m.isAdmitted = true
		g.admitted++
		if m.isCalled {
			g.calls++
		}
	}
}

// wake lets the waiters pass that now can, the admitted ones first.
func (g *Gate) wake() {
	g.waiters = slices.DeleteFunc(g.waiters, func(t *Ticket) bool { return t.member.isAdmitted && g.tryPass(t) })
	g.waiters = slices.DeleteFunc(g.waiters, g.tryPass)
	if g.admitted == 0 && len(g.waiters) == 0 {
		g.resetLimit()
	}
}

// Release records that the connection is back, or was never taken. Only the first call counts.
func (t *Ticket) Release() {
	if t == nil {
		return
	}
	g := t.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	own := t.member.tickets[t.user]
	at := slices.Index(own, t)
	if at < 0 {
		return
	}
	g.drop(t)
	t.member.tickets[t.user] = slices.Delete(own, at, at+1)
	if t.user.IsEndless && len(own) == 1 {
		g.forget(t.user)
	}
	g.wake()
}

func (g *Gate) drop(ticket *Ticket) {
	if ticket.hasPassed {
		g.inUse--
		ticket.member.inUse--
		return
	}
	g.waiters = slices.DeleteFunc(g.waiters, func(t *Ticket) bool { return t == ticket })
	close(ticket.ready)
}

// forget stops counting a user. Its waiters go on to the pool, like any checkout after the end of a scope.
func (g *Gate) forget(user *User) {
	m := g.members[user.XID]
	for _, ticket := range m.tickets[user] {
		g.drop(ticket)
	}
	delete(m.tickets, user)
	if len(m.tickets) == 0 {
		delete(g.members, user.XID)
		if m.isAdmitted {
			g.admitted--
			if m.isCalled {
				g.calls--
			}
			g.countMiss(m)
		}
	}
}
