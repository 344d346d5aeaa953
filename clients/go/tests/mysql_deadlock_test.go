package tests

import (
	"context"
	"database/sql"
	"testing"

	"accede"

	"github.com/go-sql-driver/mysql"
)

// database/sql does not know of this local transaction, so only the proxy can refuse its rest.
func TestIgnoredDeadlockAfterManualBeginInMySQLCommitsNothing(t *testing.T) {
	eachMySQLProtocol(t, 1, func(t *testing.T, db *sql.DB, rows items) {
		check(t, accede.Transaction(t.Context(), "manual", func(ctx context.Context) error {
			conn := must(db.Conn(ctx))
			defer conn.Close()
			must(conn.ExecContext(ctx, "BEGIN"))
			check(t, rows.add(ctx, conn, "before"))
			rows.loseDeadlock(ctx, conn, "before")
			writeErr := rows.add(ctx, conn, "after")
			commitErr := errorOf(conn.ExecContext(ctx, "COMMIT"))
			rows.expect("")
			equal(t, as[*mysql.MySQLError](t, writeErr).Number, 1180)
			equal(t, as[*mysql.MySQLError](t, commitErr).Number, 1180)
			return rows.add(ctx, conn, "next")
		}))
		rows.expect("next")
	})
}
