package tests

import (
	"cmp"
	"context"
	"database/sql"
	"os"
	"strings"
	"testing"

	"accede"
)

func TestGuardGivesTheSharedVerdicts(t *testing.T) {
	table := string(must(os.ReadFile(os.Getenv("ACCEDE_TEST_DIRECT_STATEMENTS"))))
	postgreSQL, mySQL, _ := strings.Cut(table, "[mysql]")
	conn, observer := acquire(t, directURL()), openSQL(t, "pgx", directURL())
	for name, send := range map[string]sender{
		"pgx": func(ctx context.Context, text string) error { return errorOf(conn.Exec(ctx, text)) },
		"pq":  sqlSender(t, "postgres", directURL()),
	} {
		t.Run(name, func(t *testing.T) { tryVerdicts(t, postgreSQL, send, observer) })
	}
	t.Run("MySQL", func(t *testing.T) {
		tryVerdicts(t, mySQL, sqlSender(t, "mysql", mySQLDSN("ACCEDE_TEST_MARIADB_URL", "multiStatements=true")), openMariaDB(t))
	})
}

func tryVerdicts(t *testing.T, section string, send sender, observer *sql.DB) {
	contains(t, section, "\nrefused ")
	for line := range strings.Lines(section) {
		verdict, text, _ := strings.Cut(strings.TrimSpace(line), " ")
		if verdict == "setup" {
			check(t, send(t.Context(), text))
		}
		if verdict != "runs" && verdict != "refused" {
			continue
		}
		for mode, work := range map[string]func(context.Context) error{
			"in autocommit": func(ctx context.Context) error { return send(ctx, text) },
			"in a local transaction": func(ctx context.Context) error {
				return cmp.Or(send(ctx, "BEGIN"), send(ctx, text), send(ctx, "COMMIT"))
			},
		} {
			err := accede.Transaction(t.Context(), "direct", work)
			if verdict == "refused" {
				bypasses(t, text+" "+mode, err)
			} else if err != nil {
				t.Errorf("%s %s: %v", text, mode, err)
			}
		}
	}
	var written int
	check(t, observer.QueryRow("SELECT count(*) FROM ledger WHERE account = 'direct'").Scan(&written))
	equal(t, written, 0)
}
