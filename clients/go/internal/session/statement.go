package session

import (
	"cmp"
	"context"
	"database/sql/driver"
	"errors"
	"regexp"
	"slices"
	"strings"

	"accede/internal/scope"
)

// Kind is what a use of the connection does.
type Kind int

const (
	Other Kind = iota
	Prepare
	Begin
	Commit
	RollBack
	Savepoint // sets or releases one, or rolls back to it
)

var savepoint = regexp.MustCompile(`(?i)^(savepoint|(release|rollback to)( savepoint)?) (\w+|"[\w-]+")$`)

// KindOf recognizes the words with which drivers begin and end a local transaction or a savepoint. Another
// spelling is [Other], which can only make a guard refuse more.
func KindOf(query string) Kind {
	switch query = strings.TrimRight(query, "; "); {
	case strings.EqualFold(query, "begin"):
		return Begin
	case strings.EqualFold(query, "commit"):
		return Commit
	case strings.EqualFold(query, "rollback"):
		return RollBack
	case savepoint.MatchString(query):
		return Savepoint
	}
	return Other
}

// Statement is one use of the connection. A nil *Statement is a use that an outer hook has started.
type Statement struct {
	session       *Session
	kind          Kind
	scope         *scope.Scope
	began         scope.Tick // of its local transaction, if it has one
	attempt       *scope.Attempt
	locals        *scope.Locals
	mayBeRead     bool
	isReadOnly    bool
	writeError    error // what Admit returns for a write
	commitsMidway bool  // its text commits a write before its last statement
}

type statementKey struct{}

// Start passes the statement's XID to the proxy. Unless it fails, send the statement with the
// returned context, and then call End.
func (s *Session) Start(ctx context.Context, kind Kind) (context.Context, *Statement, error) {
	if outer, _ := ctx.Value(statementKey{}).(*Statement); outer != nil && outer.session == s {
		return ctx, nil, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	st := &Statement{session: s, kind: kind, began: scope.Now(), attempt: scope.AttemptOf(ctx), locals: scope.LocalsOf(ctx)}
	if s.tx != nil {
		st.began, st.attempt = s.tx.began, cmp.Or(st.attempt, s.tx.attempt)
	}
	if kind == Begin {
		s.mayHaveBegun = false
	}
	if s.tx != nil && (kind == Commit || kind == RollBack) {
		// A local transaction ends under the XID that it has, whichever context ends it.
		st.scope = s.tx.joined
	} else if err := st.join(ctx); err != nil {
		if SQLState(err) != "" {
			st.lose(err)
		}
		return ctx, nil, err
	}
	if kind == RollBack {
		s.discard(st.scope, st.began, st.attempt)
	}
	s.running = append(s.running, st)
	return context.WithValue(ctx, statementKey{}, st), st, nil
}

func (st *Statement) join(ctx context.Context) error {
	s := st.session
	st.scope = s.route(ownScope(ctx))
	if s.cannotJoin(st.scope) {
		// Savepoints nest, so releasing the guard's own would also release a newer one.
		if st.kind == Savepoint {
			return nil
		}
		return st.forbidWrites(ctx)
	}
	err := s.enter(ctx, st.scope)
	if err == nil && s.tx != nil {
		s.tx.serve(st.scope)
	}
	if s.isDirect() && isGlobal(s.told) {
		st.writeError = errDirect
	}
	return err
}

// MayBeRead records that the statement may have run, and only waits for its rows to be read.
func (st *Statement) MayBeRead() {
	if st != nil {
		st.session.mu.Lock()
		defer st.session.mu.Unlock()
		st.mayBeRead = true
	}
}

// End records the result of a statement. Only the first call counts.
func (st *Statement) End(err error) {
	if st == nil {
		return
	}
	s := st.session
	s.mu.Lock()
	defer s.mu.Unlock()
	at := slices.Index(s.running, st)
	if at < 0 {
		return
	}
	s.running = slices.Delete(s.running, at, at+1)
	if st.isReadOnly {
		st.allowWrites(err)
	}
	// database/sql sends this again as a prepared statement. It does not always do so after ErrBadConn.
	if errors.Is(err, driver.ErrSkip) {
		st.kind, err = Prepare, nil
	}
	if err != nil && st.attempt != nil && st.began < st.attempt.Began {
		st.attempt.Enclosed.Store(true)
	}
	if s.IsMySQL() && (st.kind == Commit || st.kind == RollBack) {
		s.mySQL.begunIn = nil
	}
	if s.IsMySQL() && s.tx == nil && isGlobal(s.told) && SQLState(err) == deadlock {
		s.mySQL.mayBeAborted = true
	}
	if st.commitsMidway && SQLState(err) == deadlock {
		st.attempt.MarkPartial()
	}

	if st.kind != Prepare {
		s.mayHaveBegun = st.kind != Commit && st.kind != RollBack
	}
	s.status = s.conn.Status()
	if s.status == Open || s.status == Failed {
		st.endInTransaction(err)
		return
	}
	s.forgetTransaction()
	if err != nil && st.kind != RollBack {
		st.lose(err)
	}
	if s.status == Idle && len(s.running) == 0 {
		s.leaveAll()
	}
}

func (st *Statement) endInTransaction(err error) {
	s := st.session
	if err != nil {
		// Even if the server saw no error: pgx may be about to close the connection, without a hook.
		s.status = Failed
	}
	if s.tx == nil {
		s.tx = &transaction{began: st.began, attempt: st.attempt, locals: st.locals, base: st.scope}
		st.locals.Add(st.began)
		s.tx.serve(st.scope)
		s.tx.hasWork = st.kind != Begin
		return
	}
	if err != nil && s.IsMySQL() {
		st.failInMySQL(err)
	}
	// The application knew of a failure before it responded, and does not count on that statement.
	if (err == nil && st.kind == Other) || (err != nil && st.kind != RollBack && st.scope.HasPromised(st.began)) {
		s.tx.hasWork = true
	}
}

func (st *Statement) lose(err error) {
	if !st.scope.HasPromised(st.began) {
		return
	}
	// Only the code, because the caller gets this text, and a database's message may quote data.
	reason := "a statement or local commit failed after the response was written"
	if code := SQLState(err); code != "" {
		reason += ", with SQLSTATE " + code
	}
	st.scope.LoseSince(st.began, st.attempt, reason+"; finish the work before you respond")
}

// Check sees the value of accede.xid under which a statement would run, and may refuse it.
type Check func(s *Session, setting string) error

// IsForeignSince reports whether the open local transaction is older than the tick, or began under an
// XID. Only a [Check] may call it.
func (s *Session) IsForeignSince(tick scope.Tick) bool {
	return s.tx != nil && (s.tx.began < tick || s.tx.base.HasXID())
}

type checkKey struct{}

// WithCheck returns a context whose statements must pass the check. Only hooked connections call it.
func WithCheck(ctx context.Context, c Check) context.Context {
	return context.WithValue(ctx, checkKey{}, c)
}

func check(ctx context.Context, s *Session, setting string) error {
	if c, ok := ctx.Value(checkKey{}).(Check); ok {
		return c(s, setting)
	}
	return nil
}
