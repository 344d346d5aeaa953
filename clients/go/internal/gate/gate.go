// Package gate has the pool gate, which admits fewer transactions to a pool than it has connections.
// A transaction that waits for a lock occupies a connection, so the waiters could otherwise leave none
// for the lock's holder.
package gate

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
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

// Gate stands before one pool. A nil *Gate lets everybody pass.
type Gate struct {
	name    string
	limit   func() int // not called under mu, because the pool has a lock of its own
	opening atomic.Int32

	mu          sync.Mutex
	queue       *queue
	isReporting bool
}

// Ticket stands for one checkout. It is nil if the gate does not count that checkout.
type Ticket struct {
	gate *Gate
	*checkout
}

// New returns a gate. The kind of its pool is for operators, and the limit is zero while the pool has none.
func New(kind string, limit func() int) *Gate {
	host, _ := os.Hostname()
	name := fmt.Sprintf("%s of process %d on %s", kind, os.Getpid(), host)
	return &Gate{name: name, limit: limit, queue: newQueue(time.Now)}
}

var settingWarning sync.Once

func isTurnedOff() bool {
	setting := os.Getenv("ACCEDE_POOL_GATE")
	if setting != "" && setting != "on" && setting != "off" {
		settingWarning.Do(func() {
			slog.Warn("accede: ACCEDE_POOL_GATE must be on or off, so the pool gate stays on", "value", setting)
		})
	}
	return setting == "off"
}

// Enter waits until the user, which may be nil, can take a connection.
func (g *Gate) Enter(ctx context.Context, user *User) (*Ticket, error) {
	return g.enter(ctx, user, false)
}

func (g *Gate) enter(ctx context.Context, user *User, isReservation bool) (*Ticket, error) {
	if g == nil || user == nil || isTurnedOff() {
		return nil, nil
	}
	size := cmp.Or(g.limit(), unlimitedSize)
	ticket, mayGo := g.arrive(user, size, isReservation)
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
			user.XID, size, g.name, ctx.Err())
	}
}

func (g *Gate) arrive(user *User, size int, isReservation bool) (ticket *Ticket, mayGo bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if size < minSize || !user.visit(g) {
		return nil, true
	}
	g.queue.poolSize = size
	ticket = &Ticket{g, g.queue.add(user)}
	ticket.isReservation = isReservation
	g.queue.advance()
	if !ticket.hasPassed && !g.isReporting {
		g.isReporting = true
		go g.reportWaits()
	}
	return ticket, ticket.hasPassed
}

func (g *Gate) change(apply func(*queue)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	apply(g.queue)
	g.queue.advance()
}

// Release records that the connection is back, or was never taken. Only the first call counts.
func (t *Ticket) Release() {
	if t != nil {
		t.gate.change(func(q *queue) { q.remove(t.checkout) })
	}
}

// MarkOpening records that a connection is being opened, until the result is called.
func (g *Gate) MarkOpening() (done func()) {
	if g == nil {
		return func() {}
	}
	g.opening.Add(1)
	return func() { g.opening.Add(-1) }
}
