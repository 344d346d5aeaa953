package gate

import (
	"context"
	"database/sql"
	"slices"
	"sync"
	"sync/atomic"
)

// SQL is the gate of a [sql.DB], which calls its driver only after it has given the caller a slot.
//
// Without SetMaxOpenConns the slots never run out, so a transaction waits in the driver. With it, the
// waiters would take all slots. A scope then reserves a connection before its code runs, and counts as
// using it except while it calls an action or a service.
type SQL struct {
	*Gate
	opening atomic.Int32
}

// All users reserve in this order, so that they do not wait for each other. The slice is copied on change.
var open struct {
	sync.Mutex
	gates []*SQL
}

// NewSQL returns a gate, which must be closed with its database.
func NewSQL(db *sql.DB, limit func() int) *SQL {
	g := new(SQL)
	g.Gate = New("sql.DB", func() (int, int) {
		size := limit()
		if size == 0 {
			return 0, int(g.opening.Load())
		}
		return size, db.Stats().InUse
	})
	open.Lock()
	defer open.Unlock()
	open.gates = append(slices.Clip(open.gates), g)
	return g
}

// Close does nothing if g is nil.
func (g *SQL) Close() {
	open.Lock()
	defer open.Unlock()
	open.gates = slices.DeleteFunc(slices.Clone(open.gates), func(other *SQL) bool { return other == g })
}

// IsInDriver reports whether the driver must pass the gate, which may be nil, for each checkout.
func (g *SQL) IsInDriver() bool {
	if g == nil {
		return false
	}
	size, _ := g.stats()
	return size == 0
}

// MarkOpening records that a connection is being opened, until the result is called. A database that
// is slow to accept connections must not get more. g may be nil.
func (g *SQL) MarkOpening() (done func()) {
	if g == nil {
		return func() {}
	}
	g.opening.Add(1)
	return func() { g.opening.Add(-1) }
}

// Reserve waits for a place at each [SQL] gate that is not in the driver, unless the user has them.
func (u *User) Reserve(ctx context.Context) error {
	u.mu.Lock()
	wasReserved := u.isReserved
	u.isReserved = true
	u.mu.Unlock()
	if wasReserved || u.IsEndless {
		return nil
	}
	open.Lock()
	gates := open.gates
	open.Unlock()
	for _, g := range gates {
		if g.IsInDriver() {
			continue
		}
		ticket, err := g.Enter(ctx, u)
		if err != nil {
			return err
		}
		ticket.markReserved()
		u.mu.Lock()
		u.reservations = append(u.reservations, ticket)
		u.mu.Unlock()
	}
	return nil
}

// Unreserve gives back the places of [User.Reserve]. The user stays admitted.
func (u *User) Unreserve() {
	u.mu.Lock()
	tickets := u.reservations
	u.isReserved, u.reservations = false, nil
	u.mu.Unlock()
	for _, ticket := range tickets {
		ticket.Release()
	}
}
