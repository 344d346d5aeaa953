package accede

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"

	"accede/internal/scope"
	"accede/internal/session"
)

var errNotSent = errors.New("accede skipped this statement, which it does not need")

// checkTx returns an error unless a row written to tx shares the fate of all the work of ctx.
func checkTx(ctx context.Context, tx Tx) error {
	if err := refuseAutocommit(tx, "message"); err != nil {
		return err
	}
	s := scope.Known(ctx)
	if !s.HasXID() {
		return nil
	}
	if !s.IsLive() {
		s.WarnOfRefusal("to write a message")
		return scope.ErrFinished
	}
	isHooked := false
	// A hook answers this without a round trip. The database cannot be asked, because it does not
	// see the XID in XA mode.
	_, err := tx.ExecContext(session.WithCheck(ctx, func(*session.Session, string) error {
		isHooked = true
		return errNotSent
	}), "SELECT 1")
	if isHooked {
		return nil
	}
	return cmp.Or(err, fmt.Errorf("the connection cannot join the global transaction %s, so the message would not follow "+
		"its decision; open it with accedepgx or accedesql, or pass a context from Local", s.Hex()))
}

func refuseAutocommit(tx Tx, row string) error {
	if _, ok := tx.(interface{ Rollback() error }); !ok {
		return fmt.Errorf("a %T is not a transaction, so the %s and your changes would not commit together; "+
			"pass the result of BeginTx, or tx.Statement.ConnPool inside GORM's Transaction", tx, row)
	}
	return nil
}

// unlessFinished refuses a statement that would run in a finished scope.
func unlessFinished(ctx context.Context) context.Context {
	return session.WithCheck(ctx, refuseFinished)
}

func refuseFinished(_ *session.Session, setting string) error {
	if setting == scope.SettingClosed {
		return &MessageError{scope.ErrFinished}
	}
	return nil
}

// execAsLocal moves a tx of MySQL that has no XID under [Local], where it stays. The proxy has no SET LOCAL there.
func execAsLocal(ctx context.Context, tx Tx, query string, args ...any) (sql.Result, error) {
	result, err := tx.ExecContext(session.WithCheck(ctx, func(s *session.Session, setting string) error {
		switch {
		case setting != "":
			return refuseFinished(s, setting)
		case scope.From(ctx).IsShadowed():
			return &MessageError{errShadowed}
		}
		return errNotSent
	}), query, args...)
	if errors.Is(err, errNotSent) {
		return tx.ExecContext(Local(ctx), query, args...)
	}
	return result, err
}

// allowPlainWrites lets tx pass accede.xid=required. It leaves a tx alone that has an XID although
// ctx has none, as when Receive gets the original request inside Transaction.
func allowPlainWrites(ctx context.Context, tx Tx) error {
	isNeeded := true
	_, err := tx.ExecContext(session.WithCheck(ctx, func(_ *session.Session, setting string) error {
		if isNeeded = setting == ""; !isNeeded {
			return errNotSent
		}
		if scope.From(ctx).IsShadowed() {
			return &MessageError{errShadowed}
		}
		return nil
	}), "SET LOCAL accede.xid = ''")
	if !isNeeded {
		return nil
	}
	return err
}
