package session

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"accede/internal/scope"
)

const deadlock = "40001"

// mySQL is what a session keeps for MySQL and MariaDB. They cannot make a part of a transaction read-only,
// so the session refuses by itself what PostgreSQL would.
type mySQL struct {
	isDirect bool
	begunIn  *scope.Attempt  // that has begun a local transaction, perhaps without database/sql
	mayWrite map[string]bool // by the name of a function
	// Whether a statement outside a sql.Tx has met a deadlock under an XID since the last Release.
	mayBeAborted bool
}

// UseMySQL tells a new session that its server is MySQL or MariaDB, and finds out whether the proxy is between.
func (s *Session) UseMySQL(ctx context.Context) error {
	_, err := s.conn.FindsRow(ctx, "SHOW accede.xid")
	if err != nil && SQLState(err) == "" {
		return err
	}
	s.mySQL, s.isVerified = &mySQL{isDirect: err != nil, mayWrite: map[string]bool{}}, true
	return nil
}

// IsMySQL reports whether the server is MySQL or MariaDB.
func (s *Session) IsMySQL() bool { return s.mySQL != nil }

func (s *Session) isDirect() bool { return s.mySQL != nil && s.mySQL.isDirect }

// Failure returns the deadlock that has rolled back the open local transaction, or nil. MySQL would
// commit each later statement on its own, which the proxy prevents only under an XID.
func (s *Session) Failure() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failure()
}

func (s *Session) failure() error {
	if s.tx == nil || s.tx.deadlock == nil {
		return nil
	}
	return fmt.Errorf("the local transaction was rolled back, so repeat all of it: %w", s.tx.deadlock)
}

// failInMySQL records an error after which, unless it is a deadlock, the local transaction can still commit.
func (st *Statement) failInMySQL(err error) {
	if tx := st.session.tx; tx.deadlock == nil && SQLState(err) == deadlock {
		tx.deadlock = err
	}
	st.lose(err)
}

// endAborted ends a local transaction that was begun without database/sql and lost to a deadlock. The
// proxy would otherwise refuse the connection's next user under the same XID.
func (s *Session) endAborted() {
	if !s.IsMySQL() || !s.mySQL.mayBeAborted {
		return
	}
	s.mySQL.mayBeAborted = false
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	// This fails only if the connection is broken, which the driver reports to the pool.
	_ = s.conn.Exec(ctx, "ROLLBACK")
}

// refusesChange asks the proxy whether the local transaction has written, which MySQL cannot be asked.
func (s *Session) refusesChange(ctx context.Context) (bool, error) {
	told := s.told
	switch {
	case s.failure() != nil:
		return false, s.failure()
	case s.isDirect() || told == scope.SettingClosed:
		return false, nil
	case told == unsure:
		return false, errors.New("the proxy's XID is unknown")
	}
	err := s.set(ctx, scope.SettingClosed)
	if SQLState(err) == Refused {
		return true, nil
	} else if err != nil {
		return false, err
	}
	return false, s.set(ctx, told)
}

// Admit returns an error if the statement must not be sent with this text. Call it between Start and End.
func (st *Statement) Admit(ctx context.Context, query string) error {
	if st == nil || !st.session.IsMySQL() || st.kind == RollBack {
		return nil
	}
	st.followText(query)
	s := st.session
	if err := s.Failure(); err != nil || st.writeError == nil || st.kind == Prepare {
		return err
	}
	functions, isRead := readsOnly(query)
	if !isRead {
		return st.writeError
	}
	for _, name := range functions {
		if mayWrite, err := s.functionMayWrite(ctx, name); err != nil {
			return err
		} else if mayWrite {
			return fmt.Errorf("the stored function %s may write: %w", name, st.writeError)
		}
	}
	return nil
}

// followText assumes the worst for Retry, because the driver does not say which statement of a text has failed.
func (st *Statement) followText(query string) {
	s := st.session
	s.mu.Lock()
	defer s.mu.Unlock()
	if st.kind == Prepare {
		return
	}
	// Under an XID, the proxy reports no conflict once a part of a text has committed.
	if st.attempt == nil || isGlobal(s.told) {
		s.mySQL.begunIn = nil
		return
	}
	var isOpen bool
	st.commitsMidway, isOpen = commitsMidway(query, s.tx != nil || s.mySQL.begunIn == st.attempt)
	s.mySQL.begunIn = nil
	if isOpen && s.tx == nil {
		s.mySQL.begunIn = st.attempt
	}
}

func (s *Session) functionMayWrite(ctx context.Context, name string) (mayWrite bool, err error) {
	mayWrite, isKnown := s.mySQL.mayWrite[name]
	if !isKnown {
		mayWrite, err = s.conn.FindsRow(ctx, fmt.Sprintf("SELECT 1 FROM information_schema.routines "+
			"WHERE routine_type = 'FUNCTION' AND routine_name = _utf8mb4 x'%x' "+
			"AND sql_data_access NOT IN ('NO SQL', 'READS SQL DATA') LIMIT 1", strings.Trim(name, "`")))
		if err == nil {
			s.mySQL.mayWrite[name] = mayWrite
		}
	}
	return mayWrite, err
}
