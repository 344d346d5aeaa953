package gate

import (
	"context"
	"slices"
	"sync"
)

// The gates of database/sql. All users reserve in this order, so that they do not wait for each other.
// The slice is copied on change.
var reservable struct {
	sync.Mutex
	gates []*Gate
}

// NewSQL is [New] for a [database/sql.DB]. The gate must be closed with its database.
func NewSQL(limit func() int) *Gate {
	g := New("sql.DB", limit)
	reservable.Lock()
	defer reservable.Unlock()
	reservable.gates = append(slices.Clip(reservable.gates), g)
	return g
}

// Close forgets a gate of [NewSQL].
func (g *Gate) Close() {
	reservable.Lock()
	defer reservable.Unlock()
	reservable.gates = slices.DeleteFunc(slices.Clone(reservable.gates), func(other *Gate) bool { return other == g })
}

// Reserve precedes the code of a scope. It waits to be admitted to each limited database at which a checkout is
// already waiting, because a long wait inside database/sql costs a new connection.
func (u *User) Reserve(ctx context.Context) error {
	reservable.Lock()
	gates := reservable.gates
	reservable.Unlock()
	for _, g := range gates {
		if !g.hasWaitingCheckout() || g.limit() == 0 {
			continue
		}
		ticket, err := g.enter(ctx, u, true)
		if err != nil {
			return err
		}
		// The user stays admitted.
		ticket.Release()
	}
	return nil
}

// hasWaitingCheckout ignores reservations, whose transactions may never use the pool.
func (g *Gate) hasWaitingCheckout() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.ContainsFunc(g.queue.waiting, func(c *checkout) bool { return !c.isReservation })
}
