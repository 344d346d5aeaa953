package accedepgx

import (
	"context"
	"strings"

	"accede"
	"accede/internal/openwrites"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// writeTracer follows the server's command tags to find open local transactions that have written.
// Asking the server when the global transaction ends would not be safe: a connection has no lock,
// and another goroutine may be using it, as database/sql does to roll back after a cancellation.
type writeTracer struct{}

func observe(conn *pgx.Conn, tag pgconn.CommandTag) {
	if pg := conn.PgConn(); pg.IsClosed() || (!pg.IsBusy() && pg.TxStatus() == 'I') {
		openwrites.Remove(conn)
		return
	}
	switch command, _, _ := strings.Cut(tag.String(), " "); command {
	case "INSERT", "UPDATE", "DELETE", "MERGE", "COPY":
		if xid, _ := conn.PgConn().CustomData()[toldKey].(accede.XID); xid != 0 {
			openwrites.Add(conn, uint64(xid))
		}
	}
}

func (writeTracer) TraceQueryEnd(_ context.Context, conn *pgx.Conn, data pgx.TraceQueryEndData) {
	observe(conn, data.CommandTag)
}

func (writeTracer) TraceCopyFromEnd(_ context.Context, conn *pgx.Conn, data pgx.TraceCopyFromEndData) {
	observe(conn, data.CommandTag)
}

func (writeTracer) TraceBatchQuery(_ context.Context, conn *pgx.Conn, data pgx.TraceBatchQueryData) {
	observe(conn, data.CommandTag)
}

func (writeTracer) TraceBatchEnd(_ context.Context, conn *pgx.Conn, _ pgx.TraceBatchEndData) {
	observe(conn, pgconn.CommandTag{})
}

// The pool closes a connection that returns inside a local transaction, which rolls that back.
func (writeTracer) TraceRelease(_ *pgxpool.Pool, data pgxpool.TraceReleaseData) {
	openwrites.Remove(data.Conn)
}

func (writeTracer) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	return ctx
}

func (writeTracer) TraceCopyFromStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceCopyFromStartData) context.Context {
	return ctx
}

func (writeTracer) TraceBatchStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceBatchStartData) context.Context {
	return ctx
}
