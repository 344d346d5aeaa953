package accedepgx

import (
	"context"

	"accede/internal/session"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// tracer reports each use of a connection to its session. It is pgx's only hook that sees the
// context of a statement.
type tracer struct{}

// traced is what a start passes to its end.
type traced struct {
	statement *session.Statement // nil if it was refused, or started by an outer hook
	outer     *session.Statement // the COPY that a Prepare is part of
	isCopy    bool
}

type tracedKey struct{}

func tracedOf(ctx context.Context) traced {
	found, _ := ctx.Value(tracedKey{}).(traced)
	return found
}

func start(ctx context.Context, conn *pgx.Conn, kind session.Kind, trace traced) context.Context {
	ctx, statement, err := sessionOf(conn).Start(ctx, kind)
	if err != nil {
		ctx = refusal{ctx, err}
	}
	trace.statement = statement
	return context.WithValue(ctx, tracedKey{}, trace)
}

// refusal is a context that has ended with the given error. A tracer cannot return an error, but
// pgx sends nothing under such a context, and wraps its error.
type refusal struct {
	context.Context
	err error
}

var closed = func() chan struct{} {
	channel := make(chan struct{})
	close(channel)
	return channel
}()

func (refusal) Done() <-chan struct{} { return closed }

func (r refusal) Err() error { return r.err }

func (tracer) TraceQueryStart(ctx context.Context, conn *pgx.Conn, data pgx.TraceQueryStartData) context.Context {
	ctx = start(ctx, conn, session.KindOf(data.SQL), traced{})
	// pgx does not say when the first row arrives.
	tracedOf(ctx).statement.MayBeRead()
	return ctx
}

func (tracer) TraceQueryEnd(ctx context.Context, conn *pgx.Conn, data pgx.TraceQueryEndData) {
	err := data.Err
	// This is how the server answers the commit of a local transaction that has failed.
	if err == nil && data.CommandTag.String() == "ROLLBACK" && conn.PgConn().TxStatus() == 'I' {
		err = pgx.ErrTxCommitRollback
	}
	tracedOf(ctx).statement.End(err)
}

func (tracer) TraceBatchStart(ctx context.Context, conn *pgx.Conn, _ pgx.TraceBatchStartData) context.Context {
	return start(ctx, conn, session.Other, traced{})
}

func (tracer) TraceBatchQuery(context.Context, *pgx.Conn, pgx.TraceBatchQueryData) {}

func (tracer) TraceBatchEnd(ctx context.Context, _ *pgx.Conn, data pgx.TraceBatchEndData) {
	tracedOf(ctx).statement.End(data.Err)
}

func (tracer) TraceCopyFromStart(ctx context.Context, conn *pgx.Conn, _ pgx.TraceCopyFromStartData) context.Context {
	return start(ctx, conn, session.Other, traced{isCopy: true})
}

func (tracer) TraceCopyFromEnd(ctx context.Context, _ *pgx.Conn, data pgx.TraceCopyFromEndData) {
	tracedOf(ctx).statement.End(data.Err)
}

func (tracer) TracePrepareStart(ctx context.Context, conn *pgx.Conn, _ pgx.TracePrepareStartData) context.Context {
	var trace traced
	if outer := tracedOf(ctx); outer.isCopy {
		trace.outer = outer.statement
	}
	if ctx.Err() != nil {
		// Nothing will be sent, and a refusal must not be attempted again.
		return context.WithValue(ctx, tracedKey{}, trace)
	}
	return start(ctx, conn, session.Prepare, trace)
}

func (tracer) TracePrepareEnd(ctx context.Context, _ *pgx.Conn, data pgx.TracePrepareEndData) {
	trace := tracedOf(ctx)
	trace.statement.End(data.Err)
	// pgx does not trace the end of a COPY whose table it cannot describe.
	if data.Err != nil {
		trace.outer.End(data.Err)
	}
}

func (tracer) TraceRelease(_ *pgxpool.Pool, data pgxpool.TraceReleaseData) {
	sessionOf(data.Conn).Release()
	releaseTicket(data.Conn)
}
