// Package accedepgx passes the XID of a context to `accede proxy`, for pgx, database/sql and the
// libraries that build on them, such as GORM.
package accedepgx

import (
	"context"
	"fmt"
	"time"

	"accede"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/multitracer"
	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	// The key in a connection's custom data for the XID that the proxy was last told.
	toldKey = "accede.xid"
	// AfterRelease has no context to limit it.
	releaseTimeout = 5 * time.Second
)

// NewPool is like [pgxpool.New], with [Configure] applied.
func NewPool(ctx context.Context, connString string) (*pgxpool.Pool, error) {
	config, err := pgxpool.ParseConfig(connString)
	if err != nil {
		return nil, err
	}
	Configure(config)
	return pgxpool.NewWithConfig(ctx, config)
}

// Configure makes each connection of a pool join the transaction of the context that acquires it.
//
// Call it after you have set your own hooks and tracer, which it keeps. PrepareConn and BeforeAcquire
// then run in the transaction of the acquiring context, and AfterRelease in none.
func Configure(config *pgxpool.Config) {
	tracers := []pgx.QueryTracer{writeTracer{}}
	if own := config.ConnConfig.Tracer; own != nil {
		tracers = append(tracers, own)
	}
	config.ConnConfig.Tracer = multitracer.New(tracers...)
	//lint:ignore SA1019 pgx ignores the user's BeforeAcquire once PrepareConn is set, so it is called here.
	prepare, beforeAcquire := config.PrepareConn, config.BeforeAcquire
	config.PrepareConn = func(ctx context.Context, conn *pgx.Conn) (bool, error) {
		err := Join(ctx, conn)
		switch {
		case err != nil && isLost(ctx, conn):
			return false, nil // the pool tries another connection
		case err != nil:
			return false, err
		case prepare != nil:
			return prepare(ctx, conn)
		default:
			return beforeAcquire == nil || beforeAcquire(ctx, conn), nil
		}
	}
	if afterRelease := config.AfterRelease; afterRelease != nil {
		config.AfterRelease = func(conn *pgx.Conn) bool {
			ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
			defer cancel()
			return Join(ctx, conn) == nil && afterRelease(conn)
		}
	}
}

// Join makes the following statements on conn part of the transaction of ctx, or of none. Call it
// for a connection that is not from a pool, or that you hold across transactions.
func Join(ctx context.Context, conn *pgx.Conn) error {
	xid, data := accede.CurrentXID(ctx), conn.PgConn().CustomData()
	if told, ever := data[toldKey]; told == xid || (!ever && xid == 0) {
		return nil
	}
	// Equal to no XID, because the proxy may have either one if the statement fails.
	data[toldKey] = nil
	if err := conn.PgConn().Exec(ctx, "SET accede.xid = '"+xid.String()+"'").Close(); err != nil {
		return fmt.Errorf("cannot pass the XID to accede proxy: %w", err)
	}
	data[toldKey] = xid
	return nil
}

// isLost reports whether the connection broke, as it does when the proxy restarts. pgx also closes
// a connection whose context ends, but then another one would not help.
func isLost(ctx context.Context, conn *pgx.Conn) bool {
	return conn.IsClosed() && ctx.Err() == nil
}
