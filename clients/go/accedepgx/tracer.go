package accedepgx

import (
	"context"
	"errors"
	"net"
	"strconv"
	"strings"

	"accede/internal/scope"
	"accede/internal/session"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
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

// begin takes the results of starting a statement.
func (t traced) begin(ctx context.Context, statement *session.Statement, err error) context.Context {
	if err != nil {
		ctx = refusal{ctx, err}
	}
	t.statement = statement
	return context.WithValue(ctx, tracedKey{}, t)
}

func (t traced) end(err error) {
	t.explain(err)
	t.statement.End(err)
}

// explain changes the server's error in place, because a tracer cannot replace it.
func (t traced) explain(err error) {
	if original, ok := errors.AsType[*pgconn.PgError](err); ok {
		if better := t.statement.Explain(original); better != error(original) {
			original.Code, original.Message = session.SQLState(better), better.Error()
		}
	}
}

// In a connection's custom data, this and the name of a prepared statement are the key of its text.
const preparedKey = "accede.prepared."

func textOf(conn *pgx.Conn, textOrName string) string {
	if text, ok := conn.PgConn().CustomData()[preparedKey+textOrName].(string); ok {
		return text
	}
	return textOrName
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

type addressKey struct{}

func (tracer) TraceConnectStart(ctx context.Context, data pgx.TraceConnectStartData) context.Context {
	name := net.JoinHostPort(data.ConnConfig.Host, strconv.Itoa(int(data.ConnConfig.Port)))
	return context.WithValue(ctx, addressKey{}, session.AddressOf(name))
}

func (tracer) TraceConnectEnd(ctx context.Context, data pgx.TraceConnectEndData) {
	address := ctx.Value(addressKey{}).(*session.Address)
	if data.Err != nil {
		address.NoteFailure(scope.From(ctx), data.Err)
	} else {
		sessionOf(data.Conn).NoteAddress(address)
	}
}

func (tracer) TraceQueryStart(ctx context.Context, conn *pgx.Conn, data pgx.TraceQueryStartData) context.Context {
	ctx = traced{}.begin(sessionOf(conn).Start(ctx, textOf(conn, data.SQL)))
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
	tracedOf(ctx).end(err)
}

func (tracer) TraceBatchStart(ctx context.Context, conn *pgx.Conn, data pgx.TraceBatchStartData) context.Context {
	var texts []string
	for _, query := range data.Batch.QueuedQueries {
		texts = append(texts, textOf(conn, query.SQL))
	}
	return traced{}.begin(sessionOf(conn).Start(ctx, strings.Join(texts, "\n;")))
}

func (tracer) TraceBatchQuery(ctx context.Context, _ *pgx.Conn, data pgx.TraceBatchQueryData) {
	tracedOf(ctx).explain(data.Err)
}

func (tracer) TraceBatchEnd(ctx context.Context, _ *pgx.Conn, data pgx.TraceBatchEndData) {
	tracedOf(ctx).end(data.Err)
}

func (tracer) TraceCopyFromStart(ctx context.Context, conn *pgx.Conn, _ pgx.TraceCopyFromStartData) context.Context {
	return traced{isCopy: true}.begin(sessionOf(conn).Start(ctx, "copy from"))
}

func (tracer) TraceCopyFromEnd(ctx context.Context, _ *pgx.Conn, data pgx.TraceCopyFromEndData) {
	tracedOf(ctx).end(data.Err)
}

func (tracer) TracePrepareStart(ctx context.Context, conn *pgx.Conn, data pgx.TracePrepareStartData) context.Context {
	var trace traced
	if outer := tracedOf(ctx); outer.isCopy {
		trace.outer = outer.statement
	}
	if ctx.Err() != nil {
		// Nothing will be sent, and a refusal must not be attempted again.
		return context.WithValue(ctx, tracedKey{}, trace)
	}
	ctx = trace.begin(sessionOf(conn).StartPreparing(ctx, data.SQL))
	// Not for the names of pgx's own cache, which it prepares inside another statement.
	if tracedOf(ctx).statement != nil && data.Name != "" && data.Name != data.SQL {
		conn.PgConn().CustomData()[preparedKey+data.Name] = data.SQL
	}
	return ctx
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
