package accede

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"accede/internal/database"
	"accede/internal/session"
)

// The values of accede_fence.status.
const (
	fenceAbsent   = -1
	fenceTried    = 0
	fenceDone     = 1
	fenceCanceled = 2
	fenceBarred   = 3 // canceled before it ran
	fenceEntering = 5 // never committed
)

// Fence records the call in the handler's own local transaction, and reports whether the handler is to do
// its work. It is false for a duplicate, and for a Cancel whose Run has committed nothing. It returns a
// [*RefusedError] for a Run that comes after its Cancel, and for a Confirm without a fenced Run.
//
// Call it first in the local transaction, in each handler of the action. It fences only what that
// transaction writes, so it cannot tell whether another system has acted.
func (c *Call) Fence(ctx context.Context, tx Tx, dialect Dialect) (bool, error) {
	isDue, err := fence{c, tx, dialect}.pass(ctx)
	if err != nil {
		return false, fmt.Errorf("cannot fence action %q: %w", c.action, explainMissingTable(err))
	}
	return isDue, nil
}

func explainMissingTable(err error) error {
	// Older versions of MySQL's driver have no SQLSTATE.
	if session.SQLState(err) == "42P01" || strings.Contains(err.Error(), "Error 1146") {
		return fmt.Errorf("%w; run `accede schema create URL`", err)
	}
	return err
}

type fence struct {
	*Call
	tx      Tx
	dialect Dialect
}

var errForeignTx = errors.New("the local transaction is not the handler's own, so the fence could be undone " +
	"with it; begin one inside the handler, with the handler's context")

func (f fence) pass(ctx context.Context) (bool, error) {
	if err := refuseAutocommit(f.tx, "fence"); err != nil {
		return false, err
	}
	if CurrentXID(ctx) != 0 {
		return false, errForeignTx
	}
	ctx = session.WithCheck(Local(ctx), func(s *session.Session, _ string) error {
		if s.IsForeignSince(f.began) {
			return errForeignTx
		}
		return nil
	})
	switch f.direction {
	case directionRun:
		return f.run(ctx)
	case directionConfirm:
		return f.confirm(ctx)
	case directionCancel:
		return f.cancel(ctx)
	}
	return false, errors.New("the Call was not passed to a handler; call the action inside a transaction")
}

func (f fence) run(ctx context.Context) (bool, error) {
	switch status, err := f.enter(ctx, fenceEntering); {
	case err != nil:
		return false, err
	case status == fenceEntering && f.confirms:
		return true, f.set(ctx, fenceTried)
	case status == fenceEntering:
		return true, f.set(ctx, fenceDone)
	case status == fenceTried || status == fenceDone:
		return false, nil
	}
	return false, &RefusedError{"the call " + f.Key + " is already canceled"}
}

func (f fence) confirm(ctx context.Context) (bool, error) {
	switch status, err := f.lock(ctx); {
	case err != nil:
		return false, err
	case status == fenceTried:
		return true, f.set(ctx, fenceDone)
	case status == fenceDone:
		return false, nil
	}
	return false, &RefusedError{"the call " + f.Key + " has no fence to confirm; check that Run fences and commits, " +
		"and that the database was not restored"}
}

func (f fence) cancel(ctx context.Context) (bool, error) {
	status, err := f.enter(ctx, fenceBarred)
	if err != nil || status == fenceCanceled || status == fenceBarred {
		return false, err
	}
	return true, f.set(ctx, fenceCanceled)
}

// enter inserts the row unless it exists, locks it, and returns its status.
func (f fence) enter(ctx context.Context, status int) (found int, err error) {
	insert := f.text("INSERT INTO accede_fence (xid, branch_id, status, resource, created) " +
		"VALUES ($1, $2, $3, $4, clock_timestamp())")
	args := []any{int64(f.XID), int64(f.Branch), status, f.action}
	if f.dialect == PostgreSQL {
		upsert := insert + " ON CONFLICT (xid, branch_id) DO UPDATE SET status = accede_fence.status RETURNING status"
		err = database.ScanRow(ctx, f.tx, &found, upsert, args...)
		return found, err
	}
	if _, err := f.tx.ExecContext(ctx, insert+" ON DUPLICATE KEY UPDATE status = status", args...); err != nil {
		return 0, err
	}
	return f.lock(ctx)
}

func (f fence) lock(ctx context.Context) (int, error) {
	status := fenceAbsent
	query := f.text("SELECT status FROM accede_fence WHERE xid = $1 AND branch_id = $2 FOR UPDATE")
	err := database.ScanRow(ctx, f.tx, &status, query, int64(f.XID), int64(f.Branch))
	return status, database.IgnoreNoRows(err)
}

func (f fence) set(ctx context.Context, status int) error {
	update := f.text("UPDATE accede_fence SET status = $1, created = clock_timestamp() WHERE xid = $2 AND branch_id = $3")
	_, err := f.tx.ExecContext(ctx, update, status, int64(f.XID), int64(f.Branch))
	return err
}

var toMySQL = strings.NewReplacer("$1", "?", "$2", "?", "$3", "?", "$4", "?", "clock_timestamp()", "UTC_TIMESTAMP(6)")

// text translates a statement for PostgreSQL whose parameters are in order.
func (f fence) text(statement string) string {
	if f.dialect == MySQL {
		return toMySQL.Replace(statement)
	}
	return statement
}
