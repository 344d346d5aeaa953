package tests

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"testing"
	"time"

	"accede"

	"github.com/jackc/pgx/v5/pgconn"
)

const conflict = "DO $$ BEGIN RAISE serialization_failure; END $$"

func TestRetryRepeatsOnlyWhatItCanRestart(t *testing.T) {
	eachDriver(t, func(t *testing.T, begin beginner, rows customers) {
		attempts := 0
		// The failed attempts do not count against the response.
		succeeds(t, func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(http.StatusOK)
			accede.Retry(r.Context(), func(ctx context.Context) error {
				tx := begin(ctx)
				defer tx.rollBack()
				err := tx.exec(ctx, insert, rows.email("kept"))
				if attempts++; attempts < 3 {
					return cmp.Or(err, tx.exec(ctx, conflict))
				}
				return tx.commit()
			})
		})
		rows.expect("kept")

		for want, adapt := range map[int]func(context.Context) context.Context{
			1: func(ctx context.Context) context.Context { return ctx },
			2: func(context.Context) context.Context { return context.Background() },
		} {
			tx, attempts := begin(t.Context()), 0
			err := accede.Retry(t.Context(), func(ctx context.Context) error {
				attempts++
				return tx.exec(adapt(ctx), conflict)
			})
			tx.rollBack()
			equal(t, attempts, want)
			equal(t, sqlState(t, err), "40001")
			contains(t, err.Error(), "began outside Retry")
		}
	})
}

func TestRetryStops(t *testing.T) {
	deadlock := errors.Join(&pgconn.PgError{Code: "23505"}, fmt.Errorf("wrapped: %w", &pgconn.PgError{Code: "40P01"}))
	attempts := func(ctx context.Context, err error) (count int) {
		equal(t, accede.Retry(ctx, func(context.Context) error { count++; return err }), err)
		return count
	}
	equal(t, attempts(t.Context(), errSoldOut), 1)
	equal(t, attempts(canceled(t.Context()), deadlock), 1)
	accede.Transaction(t.Context(), "stops", func(ctx context.Context) error {
		equal(t, attempts(ctx, deadlock) > 1, true)
		return errSoldOut
	}, accede.WithTimeout(2*time.Second))
	rollBack(t, func(ctx context.Context) error {
		accede.RollBackOnly(ctx, "asked")
		equal(t, attempts(ctx, deadlock), 1)
		return nil
	})
}
