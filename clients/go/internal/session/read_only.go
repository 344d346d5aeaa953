package session

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strings"
)

const (
	readOnlyTransaction = "25006"
	activeTransaction   = "25001"
	noTransaction       = "25P01"
	failedTransaction   = "25P02"

	guardSavepoint = "SAVEPOINT accede_read"
	// These also count the statements in functions, views and triggers.
	countersQuery = "SHOW SESSION STATUS WHERE Variable_name REGEXP '^Com_(insert|update|delete|replace)'"
)

var (
	foundRows    = regexp.MustCompile(`(?i)\bfound_rows\s*\(`)
	errFoundRows = refusal{Refused, "FOUND_ROWS() would be wrong in a local transaction that is not part of the global one; " +
		"use COUNT(*), or run both queries with a context from accede.Local"}
)

// guard has the server keep one statement from writing. It leaves nothing behind in the server's session.
type guard struct {
	refusal   refusal
	end, undo string
	counters  string // the result of countersQuery before the statement, where MySQL cannot be made read-only
}

// forbidWrites lasts until allowWrites. A write fails with the given reason.
func (st *Statement) forbidWrites(ctx context.Context, text string, reason refusal) error {
	s := st.session
	isOnlyControl := len(st.parts) > 0 && !slices.ContainsFunc(st.parts, func(k kind) bool { return !k.isControl() })
	// On PostgreSQL, a preparation needs the guard too, because lib/pq runs a COPY there.
	isHarmless := isOnlyControl || (st.isPreparing && s.isMySQL)
	switch {
	case s.mayHideStatement(text), !isHarmless && slices.ContainsFunc(st.parts, st.isRefusedUnsent):
		return reason
	case isHarmless:
		return nil
	}
	st.guard = &guard{refusal: reason, end: "RELEASE " + guardSavepoint, undo: "ROLLBACK TO " + guardSavepoint}
	if err := ctx.Err(); err != nil {
		return err
	}
	// Not canceled, because a guard that was only half set up would outlast its statement.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), patience)
	defer cancel()
	if s.isMySQL {
		return st.guardInMySQL(ctx, text)
	}
	return st.guardInPostgreSQL(ctx)
}

func (st *Statement) isRefusedUnsent(k kind) bool {
	if st.session.isMySQL {
		// Many other statements commit, which would end the guard.
		return k != read && k != lockingRead && k != setting
	}
	// The server judges a rowWrite, which may be to a temporary table.
	return k.controlsTransaction() || (k == write && st.session.isDirect && !st.isPreparing)
}

// mayHideStatement reads a text as a server would whose setting for backslashes is not the default.
func (s *Session) mayHideStatement(text string) bool {
	if !strings.Contains(text, `\`) {
		return false
	}
	parts := kindsOf(text, dialect{isMySQL: s.isMySQL, hasBackslashEscapes: !s.isMySQL})
	return len(parts) > 1 && slices.ContainsFunc(parts, func(k kind) bool { return k.writes() || k.controlsTransaction() })
}

func (st *Statement) guardInPostgreSQL(ctx context.Context) error {
	s := st.session
	if s.mayBeInTransaction() {
		// The end of a savepoint restores the access mode.
		if err := s.conn.Exec(ctx, guardSavepoint); err == nil {
			return s.conn.Exec(ctx, "SET LOCAL transaction_read_only = on")
		} else if SQLState(err) != noTransaction {
			return err
		}
		s.begunByHand = 0
	}
	st.guard.end = "COMMIT"
	return s.conn.Exec(ctx, "BEGIN READ ONLY")
}

func (st *Statement) guardInMySQL(ctx context.Context, text string) (err error) {
	s, start := st.session, guardSavepoint
	if s.isDirect {
		// This fails inside a local transaction, even one that autocommit=0 has begun.
		if err = s.conn.Exec(ctx, "SET TRANSACTION READ ONLY"); err == nil {
			st.guard.end, st.guard.undo = "COMMIT", "ROLLBACK"
			if !slices.Contains(st.parts, lockingRead) {
				return s.conn.Exec(ctx, "START TRANSACTION READ ONLY")
			}
			start = "START TRANSACTION READ WRITE"
		} else if SQLState(err) != activeTransaction {
			return err
		}
	}
	// It would count the rows of countersQuery.
	if start == guardSavepoint && foundRows.MatchString(text) {
		return errFoundRows
	}
	if err = s.conn.Exec(ctx, start); err == nil {
		if st.guard.counters, err = s.conn.Value(ctx, countersQuery); err != nil {
			return st.allowWrites(err)
		}
	}
	return err
}

// allowWrites takes the statement's result, and returns the one for the application.
func (st *Statement) allowWrites(result error) error {
	conn, g := st.session.conn, st.guard
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	end := g.end
	if g.counters != "" {
		if counters, err := conn.Value(ctx, countersQuery); counters != g.counters {
			end, result = g.undo, cmp.Or[error](result, err, g.refusal)
			// The application has got the rows, and may not look at the error of closing them.
			if err == nil && st.scope.IsLive() {
				st.scope.RollBackOnly(g.refusal.text)
			}
		}
	}
	// If this fails, so has the local transaction or the connection, which the next statement reports.
	_ = conn.Exec(ctx, end)
	return st.Explain(result)
}

// Explain replaces the server's error for a write under the guard with one that has the remedy.
func (st *Statement) Explain(err error) error {
	if st != nil && st.guard != nil && SQLState(err) == readOnlyTransaction {
		return st.guard.refusal
	}
	return err
}
