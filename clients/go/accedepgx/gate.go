package accedepgx

import (
	"context"
	"runtime"
	"sync"
	"weak"

	"accede/internal/gate"
	"accede/internal/scope"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// The key of the gate's ticket in a connection's custom data.
const ticketKey = "accede.ticket"

// The gates by a weak pointer to their pool. A tracer cannot keep one, because pools may share a configuration.
var gates sync.Map

func gateOf(pool *pgxpool.Pool) *gate.Gate {
	key := weak.Make(pool)
	found, ok := gates.Load(key)
	if !ok {
		size := int(pool.Stat().MaxConns())
		found, _ = gates.LoadOrStore(key, gate.New("pgxpool.Pool", func() int { return size }))
		runtime.AddCleanup(pool, gates.Delete, any(key))
	}
	return found.(*gate.Gate)
}

// acquireKey finds the ticket in the context of a checkout.
type acquireKey struct{ pool *pgxpool.Pool }

func (tracer) TraceAcquireStart(ctx context.Context, pool *pgxpool.Pool, _ pgxpool.TraceAcquireStartData) context.Context {
	// A pool that was configured twice has two tracers.
	if !scope.From(ctx).HasXID() || ctx.Value(acquireKey{pool}) != nil {
		return ctx
	}
	ticket, err := gateOf(pool).Enter(ctx, scope.PoolUserOf(ctx))
	// Afterwards, because the gate lets a waiter go when its scope ends.
	if err == nil {
		err = scope.Await(ctx)
	}
	if err != nil {
		ctx = refusal{ctx, err}
	}
	return context.WithValue(ctx, acquireKey{pool}, ticket)
}

func (tracer) TraceAcquireEnd(ctx context.Context, pool *pgxpool.Pool, data pgxpool.TraceAcquireEndData) {
	ticket, _ := ctx.Value(acquireKey{pool}).(*gate.Ticket)
	if data.Conn == nil {
		ticket.Release()
	} else {
		data.Conn.PgConn().CustomData()[ticketKey] = ticket
	}
}

func releaseTicket(conn *pgx.Conn) {
	ticket, _ := conn.PgConn().CustomData()[ticketKey].(*gate.Ticket)
	ticket.Release()
}
