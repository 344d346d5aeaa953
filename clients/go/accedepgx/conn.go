package accedepgx

import (
	"context"

	"accede/internal/session"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/multitracer"
	"github.com/jackc/pgx/v5/pgconn"
)

// The key of the session in a connection's custom data.
const sessionKey = "accede.session"

// ConfigureConn makes each statement join the transaction of its context, on a connection that is
// not from a pool. Call it after you have set your own tracer, which it keeps.
func ConfigureConn(config *pgx.ConnConfig) {
	tracers := []pgx.QueryTracer{tracer{}}
	if config.Tracer != nil {
		tracers = append(tracers, config.Tracer)
	}
	config.Tracer = multitracer.New(tracers...)
}

// Join makes the following statements on conn part of the transaction of ctx, or of none. On a
// configured connection, a statement's own context takes precedence, so Join is only needed before
// you use the underlying [pgconn.PgConn].
func Join(ctx context.Context, conn *pgx.Conn) error {
	return sessionOf(conn).Join(ctx)
}

func sessionOf(conn *pgx.Conn) *session.Session {
	data := conn.PgConn().CustomData()
	found, ok := data[sessionKey].(*session.Session)
	if !ok {
		found = session.New(wire{conn.PgConn()})
		for name, value := range conn.Config().RuntimeParams {
			found.NoteLogin(name + "=" + value)
		}
		data[sessionKey] = found
	}
	return found
}

// wire implements [session.Conn] below the level that pgx traces.
type wire struct{ *pgconn.PgConn }

func (w wire) Exec(ctx context.Context, query string) error { return w.PgConn.Exec(ctx, query).Close() }

// Value needs only the first, because each question for PostgreSQL has one row with one column.
func (w wire) Value(ctx context.Context, query string) (string, error) {
	results, err := w.PgConn.Exec(ctx, query).ReadAll()
	if err != nil {
		return "", err
	}
	return string(results[0].Rows[0][0]), nil
}

func (w wire) Parameter(name string) (string, bool) { return w.ParameterStatus(name), true }

func (w wire) Status() session.Status {
	switch {
	case w.PgConn.IsClosed():
		return session.Idle
	case w.TxStatus() == 'E':
		return session.Failed
	case w.TxStatus() == 'T' || w.IsBusy():
		return session.Open
	}
	return session.Idle
}

func (w wire) IsBroken() bool { return w.PgConn.IsClosed() }

// IsClosed uses a channel, because the connection's own method is not safe for another goroutine.
func (w wire) IsClosed() bool {
	select {
	case <-w.CleanupDone():
		return true
	default:
		return false
	}
}
