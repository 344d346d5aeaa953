package session

import (
	"cmp"
	"context"
	"database/sql/driver"
	"errors"
	"slices"
	"strings"

	"accede/internal/hooks"
	"accede/internal/scope"
)

// Statement is one use of the connection. A nil *Statement is a use that an outer hook has started.
type Statement struct {
	session     *Session
	text        string
	parts       []kind // of each statement in its text
	kind        kind   // of the only part, or else other
	isPreparing bool
	scope       *scope.Scope
	began       scope.Tick // of its local transaction, if it has one
	attempt     *scope.Attempt
	locals      *scope.Locals
	mayBeRead   bool
	hasNoRows   bool
	guard       *guard // nil unless it must not write
}

type statementKey struct{}

// Start passes the statement's XID to the proxy. Unless it fails, send the statement with the
// returned context, and then call End.
func (s *Session) Start(ctx context.Context, text string) (context.Context, *Statement, error) {
	return s.start(ctx, text, false)
}

// StartPreparing is Start for a text that does not run yet.
func (s *Session) StartPreparing(ctx context.Context, text string) (context.Context, *Statement, error) {
	return s.start(ctx, text, true)
}

func (s *Session) start(ctx context.Context, text string, isPreparing bool) (context.Context, *Statement, error) {
	if outer, _ := ctx.Value(statementKey{}).(*Statement); outer != nil && outer.session == s {
		return ctx, nil, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.awaitDecision(ctx); err != nil {
		return ctx, nil, err
	}
	st := &Statement{
		session: s, text: text, isPreparing: isPreparing,
		began: scope.Now(), attempt: scope.AttemptOf(ctx), locals: scope.LocalsOf(ctx),
	}
	if s.tx != nil {
		st.began, st.attempt = s.tx.began, cmp.Or(st.attempt, s.tx.attempt)
	}
	st.parts = kindsOf(text, s.dialect())
	if len(st.parts) == 1 {
		st.kind = st.parts[0]
	}
	if err := s.failure(); err != nil && st.kind != rollBack {
		return ctx, nil, err
	}
	if s.tx != nil && (st.kind == commit || st.kind == rollBack) {
		// A local transaction ends under the XID that it has, whichever context ends it.
		st.scope = s.tx.joined
	} else if err := st.join(ctx, text); err != nil {
		if SQLState(err) != "" {
			st.lose(err)
		}
		st.followBreak(err, false)
		st.noteRefusal(err)
		return ctx, nil, err
	}
	if st.kind == rollBack && !isPreparing {
		s.discard(st.scope, st.began, st.attempt)
	}
	s.running, s.lastAttempt = append(s.running, st), st.attempt
	return context.WithValue(ctx, statementKey{}, st), st, nil
}

func (st *Statement) join(ctx context.Context, text string) error {
	s := st.session
	st.scope = s.route(s.ownScope(ctx))
	if s.cannotJoin(st.scope) {
		if err := check(ctx, s, s.told); err != nil {
			return err
		}
		return st.forbidWrites(ctx, text, errWroteBefore)
	}
	if err := s.enter(ctx, st.scope); err != nil {
		return err
	}
	if err := st.findReads(ctx); err != nil {
		return err
	}
	st.warnIfUnmarked(text)
	if s.tx != nil {
		s.tx.serve(st.scope)
	}
	// These must get through even if the local transaction has failed.
	if !s.isBypassing() || st.kind == savepoint || st.kind == commit || st.kind == rollBack {
		return nil
	}
	// Sessions survive a promotion, which PostgreSQL reports only after the next statement, and some drivers hide.
	if s.server == standby && slices.ContainsFunc(st.parts, kind.writes) {
		s.server = ""
	}
	err := s.checkBypass(ctx)
	if err == nil && s.server != standby {
		err = st.forbidWrites(ctx, text, errBypass)
	}
	if err != nil && s.tx == nil && len(s.running) == 0 {
		s.leaveAll()
	}
	return err
}

// HasNoRows records, before End, that the statement has neither changed nor returned a row.
func (st *Statement) HasNoRows() {
	if st != nil {
		st.hasNoRows = true
	}
}

// MayBeRead records that the statement may have run, and only waits for its rows to be read.
func (st *Statement) MayBeRead() {
	if st != nil {
		st.session.mu.Lock()
		defer st.session.mu.Unlock()
		st.mayBeRead = true
	}
}

// End records the result of a statement, and returns the one for the application. Only the first call counts.
func (st *Statement) End(err error) error {
	if st == nil {
		return err
	}
	s := st.session
	var due []hooks.Hook
	// After the unlock, because a hook may use the connection.
	defer func() { hooks.CallAside(due) }()
	s.mu.Lock()
	defer s.mu.Unlock()
	at := slices.Index(s.running, st)
	if at < 0 {
		return err
	}
	s.running = slices.Delete(s.running, at, at+1)
	if st.guard != nil {
		err = st.allowWrites(err)
	}
	// database/sql sends this again as a prepared statement. It does not always do so after ErrBadConn.
	if errors.Is(err, driver.ErrSkip) {
		st.isPreparing = true
		st.record(nil)
	} else {
		due = st.addToHistory(err)
		st.record(err)
	}
	return err
}

func (st *Statement) record(err error) {
	s := st.session
	if err != nil && st.attempt != nil && st.began < st.attempt.Began {
		st.attempt.Enclosed.Store(true)
	}
	if s.mayLoseMark && slices.ContainsFunc(st.parts, kind.controlsTransaction) {
		s.marked = unsure
	}
	st.followBreak(err, !st.isPreparing)
	st.noteAnswer(err)
	st.noteRefusal(err)
	s.readAnnouncement()
	if !st.isPreparing {
		st.follow(err)
	}
	s.status = s.conn.Status()
	if s.status == Open || s.status == Failed {
		st.endInTransaction(err)
		return
	}
	s.forgetTransaction()
	if err != nil && st.kind != rollBack {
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
		s.tx = &transaction{session: s, began: st.began, attempt: st.attempt, locals: st.locals, base: st.scope}
		s.tx.isOrdinary = st.scope.Is(scope.LocalByDefault) || st.scope.Is(scope.Job) || st.scope.Is(scope.Unmarked)
		st.locals.Add(st.began, s.tx)
		s.tx.serve(st.scope)
		s.tx.hasWork = st.kind != begin
		return
	}
	if err != nil && s.isMySQL {
		// There, the local transaction can still commit without the statement.
		st.lose(err)
	}
	isWork := !st.isPreparing && !st.kind.controlsTransaction()
	// The application knew of a failure before it responded, and does not count on that statement.
	if (err == nil && isWork) || (err != nil && st.kind != rollBack && st.scope.HasPromised(st.began)) {
		s.tx.hasWork = true
	}
}

func (st *Statement) noteRefusal(err error) {
	state := SQLState(err)
	if state == Refused || state == readOnlyTransaction || errors.Is(err, scope.ErrFinished) {
		st.scope.WarnOfRefusal("to write")
	}
	if state == Refused && strings.Contains(err.Error(), unmarkedWrite) {
		st.scope.NoteRefusal()
		// A commit without an XID has no scope of its own.
		if tx := st.session.tx; tx != nil {
			tx.base.NoteRefusal()
		}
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
