package sqlconn

import (
	"context"
	"database/sql/driver"
	"fmt"
	"time"

	"accede/internal/gate"
	"accede/internal/scope"
	"accede/internal/session"
)

// A new connection is expensive, so a checkout keeps the one that it has for a short wait.
const shortWait = 100 * time.Millisecond

// Pool is what the connections of one [database/sql.DB] share.
type Pool struct {
	// Open returns a new connection, and the only session for it.
	Open  func(context.Context) (*Raw, *session.Session, error)
	Slots *Slots     // nil if the application has made the database itself
	Gate  *gate.Gate // may be nil
}

// Connect implements [driver.Connector].
func (p *Pool) Connect(ctx context.Context) (*Conn, error) {
	if ctx.Value(wakeKey{}) != nil {
		return nil, errOnlyWaking
	}
	c := &Conn{pool: p}
	if err := c.checkOut(ctx); err != nil {
		c.ticket.Release()
		return nil, err
	}
	c.acquirer = scope.From(ctx)
	return c, nil
}

// beforeUse completes a checkout, because database/sql does not show the context of a caller for whom it
// has opened a connection in the background.
func (c *Conn) beforeUse(ctx context.Context) error {
	if c.isUsed {
		return nil
	}
	c.isUsed = true
	return asBadConn(c.checkOut(ctx))
}

// asBadConn makes database/sql discard the connection, which a failed checkout may have closed.
func asBadConn(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", driver.ErrBadConn, err)
}

// checkOut waits until ctx may use a connection. During a long wait, it occupies neither a connection nor a slot.
func (c *Conn) checkOut(ctx context.Context) (err error) {
	if scope.From(ctx).HasXID() && !c.passesSoon(ctx) {
		// database/sql would go on using the prepared statements.
		if c.prepared == 0 {
			_ = c.disconnect()
		}
		err = c.pool.Slots.LendDuring(ctx, c.pass)
	}
	if err != nil || c.isOpen {
		return err
	}
	defer c.pool.Gate.MarkOpening()()
	raw, s, err := c.pool.Open(ctx)
	if err != nil {
		return err
	}
	// database/sql passes a connection between callers, so it is not bound to the one that opened it.
	s.Release()
	ShareSession(raw.Inner, s)
	c.raw, c.session, c.isOpen = raw, s, true
	return nil
}

func (c *Conn) passesSoon(ctx context.Context) bool {
	limit := shortWait
	// Otherwise a crowd of waiters would take turns at blocking the slots.
	if c.pool.Slots.AreLent() {
		limit = 0
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return c.pass(ctx) == nil
}

// pass asks the gate first, which lets a waiter go when its scope ends. That waiter is then late work.
func (c *Conn) pass(ctx context.Context) (err error) {
	if c.ticket == nil {
		if c.ticket, err = c.pool.Gate.Enter(ctx, scope.PoolUserOf(ctx)); err != nil {
			return err
		}
	}
	return scope.Await(ctx)
}

func (c *Conn) disconnect() error {
	if !c.isOpen {
		return nil
	}
	c.isOpen = false
	c.session.Release()
	return c.raw.Inner.Close()
}
