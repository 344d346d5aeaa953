package tests

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"os"
	"strings"
	"testing"

	"accede"
	"accede/accedepgx"
	"accede/accedesql"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// sender runs a text on one connection.
type sender func(ctx context.Context, text string) error

// spellings use the table item, and the function item_add and the view item_view, which both write to it.
type spellings struct {
	function, prepare   string
	readOnly, readWrite string // set the session's default
	reads, writes       []string
}

var (
	commonWrites = []string{
		"SELECT * FROM item_view", "EXECUTE item_insert", "TRUNCATE item",
		"SELECT 1; DELETE FROM item", "COMMIT; SELECT item_add()", "SET TRANSACTION READ WRITE; SELECT item_add()",
		`SELECT '\'; COMMIT; SELECT item_add() -- '`,
		"WITH c AS (SELECT 1) UPDATE item SET n = 1",
	}
	postgreSQLSpellings = spellings{
		function:  "LANGUAGE sql AS 'INSERT INTO item VALUES (1) RETURNING n'",
		prepare:   "AS INSERT INTO item VALUES (1)",
		readOnly:  "SET default_transaction_read_only = on",
		readWrite: "SET default_transaction_read_only = off",
		reads:     []string{`SELECT $a$; commit$a$, E'\'; end' AS "; begin" /* /* */ ; commit */`},
		writes: []string{
			"EXPLAIN ANALYZE SELECT item_add()", "EXPLAIN ANALYZE SELECT 1 INTO item_new", "SELECT 1 INTO item_new",
			"COPY item FROM STDIN", "/* /* */ SHOW */ SELECT item_add()",
			"DECLARE c CURSOR WITH HOLD FOR SELECT item_add()",
		},
	}
	mySQLSpellings = spellings{
		function:  "DETERMINISTIC READS SQL DATA BEGIN INSERT INTO item VALUES (1); RETURN 1; END",
		prepare:   "FROM 'INSERT INTO item VALUES (1)'",
		readOnly:  "SET SESSION TRANSACTION READ ONLY",
		readWrite: "SET SESSION TRANSACTION READ WRITE",
		reads: []string{
			"/* update */ (SELECT count(*), replace('; delete', 'a', 'b') AS `insert` FROM item) -- ; drop",
			"WITH c AS (SELECT 1) SELECT * FROM c, item FOR UPDATE; SHOW TABLES;",
		},
		writes: []string{
			"SELECT 1 /*!; DROP TABLE item */", "CALL p()",
			"SET STATEMENT max_statement_time = 1 FOR TRUNCATE item", "BEGIN NOT ATOMIC SET @a = item_add(); END",
		},
	}
)

func directURL() string { return os.Getenv("ACCEDE_TEST_DIRECT_URL") + "?sslmode=disable" }

func readOnlyURL() string { return directURL() + "&default_transaction_read_only=on" }

func openConn(t *testing.T, ctx context.Context, driver, source string) *sql.Conn {
	db := must(accedesql.Open(driver, source))
	conn := must(db.Conn(ctx))
	t.Cleanup(func() { conn.Close(); db.Close() })
	return conn
}

func sqlSender(t *testing.T, driver, source string) sender {
	conn := openConn(t, t.Context(), driver, source)
	return func(ctx context.Context, text string) error {
		if strings.HasSuffix(text, "_view") {
			return conn.QueryRowContext(ctx, text).Scan(new(int))
		}
		return errorOf(conn.ExecContext(ctx, text))
	}
}

func acquire(t *testing.T, url string) *pgxpool.Conn {
	conn := must(openPool(t, must(pgxpool.ParseConfig(url))).Acquire(t.Context()))
	t.Cleanup(conn.Release)
	return conn
}

func bypasses(t *testing.T, text string, err error) {
	t.Helper()
	contains(t, fmt.Sprint(text, ": ", err), "bypasses accede proxy")
	refused(t, err)
}

func TestWriteThatBypassesTheProxyNeverCommits(t *testing.T) {
	conn := acquire(t, directURL())
	for name, send := range map[string]sender{
		"pgx":        func(ctx context.Context, text string) error { return errorOf(conn.Exec(ctx, text)) },
		"pgx driver": sqlSender(t, "pgx", directURL()),
		"pq":         sqlSender(t, "postgres", directURL()),
	} {
		t.Run(name, func(t *testing.T) { postgreSQLSpellings.try(t, send, openSQL(t, "pgx", directURL())) })
	}
	t.Run("MySQL", func(t *testing.T) {
		mySQLSpellings.try(t, sqlSender(t, "mysql", mySQLDSN("ACCEDE_TEST_MARIADB_URL", "multiStatements=true")), openMariaDB(t))
	})
}

func (s spellings) try(t *testing.T, send sender, observer *sql.DB) {
	rows, local := items{t, "item_" + strings.ToLower(rand.Text()), observer}, accede.Local(t.Context())
	run := func(ctx context.Context, texts ...string) {
		t.Helper()
		for _, text := range texts {
			check(t, send(ctx, rows.sql(text)))
		}
	}
	run(local, "CREATE TABLE item (n int PRIMARY KEY)", "CREATE FUNCTION item_add() RETURNS int "+s.function,
		"CREATE VIEW item_view AS SELECT item_add()", "PREPARE item_insert "+s.prepare, s.readOnly)
	check(t, inTransaction(t, func(ctx context.Context) error { run(ctx, s.reads...); return nil })())
	// The session has been judged, so only the guard can stop a write now.
	run(local, s.readWrite)
	writes := append(s.writes, commonWrites...)
	rollBack(t, func(ctx context.Context) error {
		run(local, "START TRANSACTION READ WRITE", "INSERT INTO item VALUES (10)")
		for _, write := range writes {
			run(ctx, "SAVEPOINT a")
			bypasses(t, write, send(ctx, rows.sql(write)))
			run(ctx, "ROLLBACK TO a")
		}
		run(ctx, s.reads...)
		run(local, "INSERT INTO item VALUES (20)")
		run(ctx, "COMMIT", "BEGIN")
		bypasses(t, "ignored", send(ctx, rows.sql("SELECT item_add()")))
		send(ctx, "COMMIT")
		run(ctx, "BEGIN", "ROLLBACK")
		for _, write := range writes {
			bypasses(t, write, send(ctx, rows.sql(write)))
		}
		return nil
	})
	bypasses(t, "closed", send(finished(t), rows.sql("SELECT item_add()")))
	run(t.Context(), "INSERT INTO item VALUES (40)")
	equal(t, rows.value("SELECT sum(n) FROM item"), "70")
}

func TestWritableConnectionThatBypassesTheProxyCannotEvenRead(t *testing.T) {
	for driver, source := range map[string]string{
		"pgx": directURL(), "postgres": os.Getenv("ACCEDE_TEST_HELD_DIRECT_URL") + "?sslmode=disable",
		"mysql": mySQLDSN("ACCEDE_TEST_MARIADB_URL", ""),
	} {
		send := sqlSender(t, driver, source)
		bypasses(t, driver, inTransaction(t, func(ctx context.Context) error { return send(ctx, "SELECT 1") })())
	}
}

func TestReadOnlyConnectionMayBypassTheProxy(t *testing.T) {
	mySQL := sqlSender(t, "mysql", mySQLDSN("ACCEDE_TEST_MARIADB_URL", ""))
	check(t, mySQL(t.Context(), "SET SESSION TRANSACTION READ ONLY"))
	postgreSQL := sqlSender(t, "old", readOnlyURL())
	rollBack(t, func(ctx context.Context) error {
		check(t, cmp.Or(mySQL(ctx, "SELECT 1"), postgreSQL(ctx, "SELECT 1"), postgreSQL(ctx, "BEGIN READ WRITE")))
		bypasses(t, "read write", postgreSQL(ctx, "SELECT nextval('note_id_seq')"))
		return postgreSQL(ctx, "ROLLBACK")
	})
}

func TestOtherPathsOfADriverCannotBypassTheProxy(t *testing.T) {
	const write = "SELECT nextval('note_id_seq')"
	conn := acquire(t, readOnlyURL())
	must(conn.Conn().Prepare(t.Context(), "set price", write))
	rollBack(t, func(ctx context.Context) error {
		var batch pgx.Batch
		batch.Queue(write)
		bypasses(t, "batch", conn.SendBatch(ctx, &batch).Close())
		bypasses(t, "by name", conn.QueryRow(ctx, "set price").Scan(new(int)))
		bypasses(t, "copy", errorOf(conn.CopyFrom(ctx, pgx.Identifier{"note"}, []string{"id"}, pgx.CopyFromRows(nil))))
		bypasses(t, "join", accedepgx.Join(ctx, acquire(t, directURL()).Conn()))

		tx := must(openConn(t, ctx, "postgres", readOnlyURL()).BeginTx(ctx, nil))
		defer tx.Rollback()
		must(tx.Exec("SELECT 1"))
		bypasses(t, "copy of pq", errorOf(tx.Prepare("COPY note FROM STDIN")))

		for name, source := range map[string]string{"pgx": directURL(), "mysql": mySQLDSN("ACCEDE_TEST_MARIADB_URL", "")} {
			conn := openConn(t, ctx, name, source)
			prepared := must(conn.PrepareContext(t.Context(), "DELETE FROM accede_answer WHERE false"))
			bypasses(t, "prepared", errorOf(prepared.ExecContext(ctx)))
			as[error](t, conn.Raw(func(wrapped any) error {
				return wrapped.(interface{ Unwrap() driver.Conn }).Unwrap().(driver.Pinger).Ping(ctx)
			}))
		}
		return nil
	})
}

func TestCaptureRefusesBareAndLocalWritesThatBypassTheProxy(t *testing.T) {
	rows, config := newCustomers(t), must(pgxpool.ParseConfig(readOnlyURL()))
	config.MaxConns = 1
	pool := openPool(t, config)
	write := func(conn *pgxpool.Conn) error {
		email := []byte(rows.email("bare"))
		return conn.Conn().PgConn().ExecParams(t.Context(), insert, [][]byte{email}, nil, nil, nil).Read().Err
	}
	rollBack(t, func(ctx context.Context) error {
		return pool.AcquireFunc(ctx, func(conn *pgxpool.Conn) error {
			check(t, conn.Conn().PgConn().Exec(ctx, postgreSQLSpellings.readWrite).Close())
			refused(t, write(conn))
			// Each rollback brings the XID back.
			must(conn.Exec(ctx, "BEGIN; SAVEPOINT a"))
			for _, end := range []string{"ROLLBACK TO a", "ROLLBACK"} {
				must(conn.Exec(accede.Local(ctx), end))
			}
			contains(t, fmt.Sprint(errorOf(conn.Exec(accede.Local(ctx), insert, rows.email("local")))), "cannot wait")
			must(conn.Exec(ctx, "SELECT 1"))
			refused(t, write(conn))
			return nil
		})
	})
	check(t, pool.AcquireFunc(t.Context(), write))
	must(pool.Exec(accede.Job(t.Context()), insert, rows.email("job")))
	rows.expect("bare", "job")
}

func TestGuardDoesNotFalsifyFoundRows(t *testing.T) {
	rollBack(t, func(ctx context.Context) error {
		conn := openConn(t, ctx, "mysql", mySQLDSN("ACCEDE_TEST_MARIADB_URL", ""))
		must(conn.ExecContext(t.Context(), mySQLSpellings.readOnly))
		must(conn.ExecContext(ctx, "BEGIN"))
		must(conn.ExecContext(ctx, "SELECT SQL_CALC_FOUND_ROWS (1)"))
		refused(t, errorOf(conn.ExecContext(ctx, "SELECT FOUND_ROWS()")))
		return errorOf(conn.ExecContext(ctx, "ROLLBACK"))
	})
}

// A function that hides PostgreSQL's own lets the primary play a standby.
func TestPromotedStandbyIsGuarded(t *testing.T) {
	for driver, write := range map[string]string{"pgx": "SELECT nextval('note_id_seq')", "postgres": "DELETE FROM note WHERE false"} {
		send, schema := sqlSender(t, driver, directURL()), "standby_"+rand.Text()
		check(t, send(t.Context(), fmt.Sprintf("CREATE SCHEMA %s; SET search_path = %[1]s, pg_catalog, public; "+
			"CREATE FUNCTION pg_is_in_recovery() RETURNS bool RETURN true", schema)))
		rollBack(t, func(ctx context.Context) error {
			check(t, send(ctx, "SELECT 1"))
			check(t, send(t.Context(), "DROP SCHEMA "+schema+" CASCADE"))
			bypasses(t, driver, send(ctx, write))
			return nil
		})
	}
}
