// Package session follows one connection to `accede proxy`, whatever its driver: which XID the proxy
// was told, and what the connection still has to finish.
package session

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"accede/internal/scope"
)

// Status is what a driver knows about the connection's local transaction.
type Status int

const (
	Idle Status = iota
	Open
	Failed
	Unknown
)

// Conn is a driver's connection. Its statements bypass the session.
type Conn interface {
	Exec(ctx context.Context, query string) error
	// Value returns the last column of all rows as one text, in which NULL is empty.
	Value(ctx context.Context, query string) (string, error)
	// Parameter returns the latest ParameterStatus, and whether the driver shows those.
	Parameter(name string) (value string, isShown bool)
	// Status is only called by the goroutine that has just used the connection.
	Status() Status
	// IsBroken reports whether the driver has given the connection up. It is called like Status.
	IsBroken() bool
	// PID returns the process id in the connection's cancel key, if the driver shows parameters.
	PID() uint32
	// IsClosed may be called by any goroutine.
	IsClosed() bool
}

// Session is the state of one connection.
//
// A connection has no lock of its own, yet the goroutine that ends a scope must ask it whether it
// has written. So a driver's hooks bracket each use with Start and End, or with Chore. The question
// is only sent between those, and the next use waits for the answer.
type Session struct {
	conn          Conn
	isMySQL       bool
	isDirect      bool          // whether it bypasses the proxy
	unusable      error         // see CheckPooler
	hasOwnDefault bool          // see NoteLogin
	chore         chan struct{} // a lock that can be awaited with a timeout; taken before mu

	mu      sync.Mutex
	told    string       // the value of accede.xid, or unsure
	isStale bool         // whether raw access may have changed that value
	bound   *scope.Scope // for statements whose context has none
	status  Status
	tx      *transaction
	running []*Statement
	entered []*scope.Scope // have the XID that was told, or writes in the open local transaction

	addresses []*Address // see NoteAddress

	proxyReads string // what the proxy has announced as readsParameter, or unsure
	toldReads  string // the connection's value of that, or unsure

	marked      string // see mark
	mayLoseMark bool   // whether a local transaction has set that, so that a rollback takes it back

	server       string     // the kind of a direct connection's server, once it was asked
	begunByHand  scope.Tick // when a local transaction that Status does not show may have begun, or zero
	mayBeAborted bool       // see endAborted

	retractWrite func()         // nil unless the text shows a write in the open local transaction
	retractJoin  func()         // see presumeWrite
	announced    string         // the value of writtenParameter
	lastServed   *scope.Scope   // the scope to which a change of that belongs
	lastAttempt  *scope.Attempt // the attempt of Retry to which it belongs, or nil
}

// Differs from every setting, because the proxy may have either value after a failed SET.
const unsure = "?"

// transaction is an open local transaction.
type transaction struct {
	history
	session *Session
	began   scope.Tick
	attempt *scope.Attempt
	locals  *scope.Locals
	base    *scope.Scope // where it began
	joined  *scope.Scope // the last scope with an XID that it served
	// Whether it has a statement that the application may count on. This replaces the database's
	// answer once it has failed.
	hasWork      bool
	isOrdinary   bool // whether it began in a request without an XID or in a job, and not under Local
	isDiscarded  bool
	wroteOutside bool
	deadlock     error // see Failure
}

// New returns the session of a connection that has not been told an XID.
func New(conn Conn) *Session {
	proxy, _ := conn.Parameter("accede.proxy")
	reads, isShown := conn.Parameter(readsParameter)
	if !isShown {
		reads = unsure
	}
	return &Session{
		conn: conn, isDirect: proxy != "on", unusable: CheckPooler(conn),
		proxyReads: reads, toldReads: wait, chore: make(chan struct{}, 1),
	}
}

// Bind tells the proxy the scope of ctx now, and keeps that scope for statements that have none.
func (s *Session) Bind(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.bind(ctx); err != nil {
		return err
	}
	return s.checkBypass(ctx)
}

// Join is Bind for statements that no hook may see. It tells the proxy again, even if the scope is the same,
// because a connection that another driver hides from accedesql has two sessions.
func (s *Session) Join(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.awaitDecision(ctx); err != nil {
		return err
	}
	s.isStale = true
	if err := s.bind(ctx); err != nil {
		return err
	}
	s.presumeWrite(s.bound)
	s.lastAttempt = scope.AttemptOf(ctx)
	return s.checkRawBypass(ctx)
}

func (s *Session) bind(ctx context.Context) error {
	own := s.ownScope(ctx)
	s.bound = own
	if s.tx == nil && s.status != Unknown {
		s.turnTo(own)
		return s.tell(ctx, own, s.settingFor(own))
	}
	if err := s.enter(ctx, own); err != nil || s.tx == nil {
		return err
	}
	s.tx.base, s.tx.joined = own, nil
	s.tx.serve(own)
	return nil
}

// Expose prepares the connection for statements that no hook sees. They follow its local transaction,
// or else Bind, or else the scope that acquired it.
func (s *Session) Expose(acquirer *scope.Scope) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	target := s.route(nil)
	// Not under Local: a transaction may have begun since, and its writes would become permanent.
	if s.tx == nil && s.bound == nil && !acquirer.Is(scope.Local) {
		target = acquirer.UnlessLost()
	}
	if s.tx == nil {
		s.status = s.conn.Status()
	} else {
		s.tx.hasWork = true
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	err := s.enter(ctx, target)
	s.isStale = true
	if err != nil {
		return err
	}
	if s.isDirect {
		s.begunByHand = scope.Now()
	} else if _, isShown := s.conn.Parameter(writtenParameter); !isShown {
		target.NoteWrite()
	}
	return s.checkRawBypass(ctx)
}

// IsDirect reports whether the connection bypasses the proxy.
func (s *Session) IsDirect() bool { return s.isDirect }

// Release records that the connection returns to its pool or closes, which ends its local transaction.
func (s *Session) Release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.tx != nil {
		s.discard(s.tx.joined, s.tx.began, s.tx.attempt)
	}
	s.endAborted()
	s.presumeWrite(nil)
	s.settleWrite(s.tx == nil)
	s.forgetTransaction()
	s.bound, s.status, s.running = nil, Idle, nil
	s.lastServed, s.lastAttempt = nil, nil
	s.leaveAll()
}

func (s *Session) mayBeInTransaction() bool {
	status := s.conn.Status()
	return status != Idle && (status != Unknown || s.begunByHand != 0)
}

func (s *Session) forgetTransaction() {
	if s.tx != nil {
		s.tx.undoSince(0)
		s.tx.locals.Remove(s.tx.began)
		s.tx = nil
	}
}

// Chore runs a use of the connection that cannot write. The end of a scope waits for it.
func (s *Session) Chore(work func() error) error {
	s.chore <- struct{}{}
	defer func() { <-s.chore }()
	return work()
}

// awaitDecision makes late work wait, unless the connection may hold locks. It releases mu meanwhile.
func (s *Session) awaitDecision(ctx context.Context) error {
	if !scope.From(ctx).IsOver() || len(s.running) > 0 || s.mayBeInTransaction() {
		return nil
	}
	s.mu.Unlock()
	defer s.mu.Lock()
	return scope.Await(ctx)
}

func (s *Session) ownScope(ctx context.Context) *scope.Scope {
	// A local transaction that has outlived its scope stays closed, even after the commit.
	if isGlobal(s.told) && s.mayBeInTransaction() {
		return scope.Original(ctx).UnlessLost()
	}
	return scope.Known(ctx).UnlessLost()
}

// route returns the scope in which a statement runs, given that of its context.
func (s *Session) route(own *scope.Scope) *scope.Scope {
	switch {
	case own.HasXID() || own.Is(scope.Local):
		return own
	case s.tx == nil:
		if own == nil || own.Is(scope.Unmarked) || (own.IsLocal() && s.bound.IsLive()) {
			return cmp.Or(s.bound.UnlessLost(), own)
		}
		return own
	// Tx.Exec of database/sql passes the background context, so the local transaction decides.
	case s.tx.joined.IsLive():
		return s.tx.joined
	case own.IsLocal() && !s.tx.base.HasXID(), own.Is(scope.Unmarked) && s.tx.base == nil:
		return own
	}
	return s.tx.base.UnlessLost()
}

func (t *transaction) serve(s *scope.Scope) {
	if s.HasXID() {
		t.joined = s
	} else if s != nil && !t.base.HasXID() {
		t.base = s
	}
}

// enter makes the connection part of the scope's work, and tells the proxy.
func (s *Session) enter(ctx context.Context, target *scope.Scope) error {
	s.turnTo(target)
	// Entered first: a scope that finishes from now on waits for this statement's Start, and sees it.
	isLive := target.Enter(s)
	var setting string
	if isLive {
		setting = target.Hex()
	} else {
		setting = s.settingFor(target)
	}
	err := check(ctx, s, setting)
	if err == nil {
		err = s.tell(ctx, target, setting)
	}
	if isLive && !slices.Contains(s.entered, target) {
		if err != nil {
			target.Leave(s)
		} else {
			s.entered = append(s.entered, target)
		}
	}
	return err
}

func (s *Session) tell(ctx context.Context, target *scope.Scope, setting string) error {
	if s.unusable != nil {
		return s.unusable
	}
	if err := s.mark(ctx, setting); err != nil {
		return &TellError{err}
	}
	if err := s.tellXID(ctx, setting); err != nil {
		return err
	}
	return s.tellReads(ctx, target)
}

func (s *Session) tellXID(ctx context.Context, setting string) error {
	if s.told == setting && !s.isStale {
		return nil
	}
	// This saves the question below for a scope that no longer needs its answer.
	s.leaveIf((*scope.Scope).HasEnded)
	isLeft := func(earlier *scope.Scope) bool { return earlier.Hex() != setting }
	// On PostgreSQL, the proxy takes the new value even after a write, and only refuses a later statement.
	mayLeave := slices.ContainsFunc(s.entered, isLeft) && !s.mayHaveWritten()
	if err := s.set(ctx, setting); err != nil {
		// A local transaction that has written without an XID stays as it is, which is outside too.
		if s.told == "" && setting == scope.SettingLocal {
			return nil
		}
		return &TellError{err}
	}
	if mayLeave {
		s.leaveIf(isLeft)
	}
	return nil
}

func isGlobal(setting string) bool { return setting != "" && setting != scope.SettingLocal }

func (s *Session) set(ctx context.Context, setting string) (err error) {
	if !s.isDirect {
		err = s.conn.Exec(ctx, "SET accede.xid = '"+setting+"'")
	}
	if err == nil {
		s.told, s.toldReads, s.isStale = setting, wait, false
	} else if !s.isMySQL || SQLState(err) != Refused || s.isStale {
		s.told = unsure
	}
	return err
}

func (s *Session) leaveIf(isLeft func(*scope.Scope) bool) {
	s.entered = slices.DeleteFunc(s.entered, func(earlier *scope.Scope) bool {
		if !isLeft(earlier) {
			return false
		}
		earlier.Leave(s)
		return true
	})
}

func (s *Session) leaveAll() {
	for _, entered := range s.entered {
		entered.Leave(s)
	}
	s.entered = nil
}
