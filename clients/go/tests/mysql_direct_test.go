package tests

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"database/sql/driver"
	"errors"
	"net/url"
	"os"
	"strings"
	"testing"

	"accede"
	"accede/accedesql"
)

func mySQLDSN(variable, parameters string) string {
	address := must(url.Parse(os.Getenv(variable)))
	return address.User.String() + "@tcp(" + address.Host + ")" + address.Path + "?" + parameters
}

func openHooked(t *testing.T, dsn string, connections int) *sql.DB {
	db := must(accedesql.Open("mysql", dsn))
	db.SetMaxOpenConns(connections)
	t.Cleanup(func() { db.Close() })
	return db
}

// items is a table of one test, which it reads without the proxy.
type items struct {
	t      *testing.T
	table  string
	direct *sql.DB
}

func newItems(t *testing.T, variable string) items {
	i := items{t, "item_" + strings.ToLower(rand.Text()), openSQL(t, "mysql", mySQLDSN(variable, ""))}
	must(i.direct.Exec(i.sql("CREATE TABLE item (id int AUTO_INCREMENT PRIMARY KEY, name varchar(50) NOT NULL UNIQUE)")))
	return i
}

func (i items) sql(text string) string { return strings.ReplaceAll(text, "item", i.table) }

func (i items) add(ctx context.Context, db accede.Tx, name string) error {
	return errorOf(db.ExecContext(ctx, i.sql("INSERT INTO item (name) VALUES (?)"), name))
}

func (i items) value(query string) (found string) {
	check(i.t, i.direct.QueryRow(i.sql(query)).Scan(&found))
	return found
}

// expect takes the names in their order. Transaction has waited for the undo.
func (i items) expect(names string) {
	i.t.Helper()
	equal(i.t, i.value("SELECT coalesce(group_concat(name ORDER BY name SEPARATOR ' '), '') FROM item"), names)
}

func TestMySQLWithoutTheProxyOnlyReadsInATransaction(t *testing.T) {
	rows := newItems(t, "ACCEDE_TEST_MARIADB_URL")
	db := openHooked(t, mySQLDSN("ACCEDE_TEST_MARIADB_URL", "multiStatements=true"), 1)
	must(db.Exec(rows.sql("CREATE FUNCTION item_add() RETURNS int BEGIN INSERT INTO item (name) VALUES ('f'); RETURN 1; END")))
	prepared := must(db.Prepare(rows.sql("INSERT INTO item (name) VALUES (?)")))
	var leaked context.Context
	check(t, accede.Transaction(t.Context(), "direct", func(ctx context.Context) error {
		leaked = ctx
		for _, read := range []string{
			"/* update */ (SELECT count(*), replace('; delete', 'a', 'b') AS `insert` FROM item) -- ; drop",
			"WITH c AS (SELECT 1) SELECT * FROM c, item FOR UPDATE; SHOW TABLES;",
		} {
			check(t, errorOf(db.ExecContext(ctx, rows.sql(read))))
		}
		for _, write := range []string{
			"DELETE FROM item", "TRUNCATE item", "SELECT 1; DELETE FROM item", "SELECT `item_add` /**/ ()", "SET @a = ITEM_ADD()",
			"WITH c AS (SELECT 1) UPDATE item SET name = ''", "SELECT 1 /*!; DROP TABLE item */", `SELECT '\\'; CALL p()`,
			"SET STATEMENT max_statement_time = 1 FOR TRUNCATE item",
		} {
			err := errorOf(db.QueryContext(ctx, rows.sql(strings.Replace(write, "ITEM", strings.ToUpper(rows.table), 1))))
			refused(t, err)
			contains(t, err.Error(), "bypasses accede proxy")
		}
		refused(t, errorOf(prepared.ExecContext(ctx, "prepared")))

		tx := must(db.BeginTx(ctx, nil))
		refused(t, rows.add(t.Context(), tx, "in tx"))
		refused(t, errorOf(accede.Publish(ctx, tx, accede.MySQL, accede.Message{Topic: "t"})))
		check(t, tx.Commit())

		conn := must(db.Conn(ctx))
		as[error](t, conn.Raw(func(wrapped any) error {
			raw := wrapped.(interface{ Unwrap() driver.Conn }).Unwrap().(driver.ExecerContext)
			return errorOf(raw.ExecContext(ctx, rows.sql("INSERT INTO item (name) VALUES ('raw')"), nil))
		}))
		conn.Close()
		return rows.add(accede.Local(ctx), db, "local")
	}))
	refused(t, rows.add(leaked, db, "late"))
	check(t, rows.add(t.Context(), db, "plain"))
	rows.expect("local plain")
}

func TestDeadlockInMySQLFailsTheWholeLocalTransaction(t *testing.T) {
	rows := newItems(t, "ACCEDE_TEST_MARIADB_URL")
	db, ctx := openHooked(t, mySQLDSN("ACCEDE_TEST_MARIADB_URL", ""), 1), t.Context()
	const deadlock = "SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213"
	attempts := 0
	check(t, accede.Retry(ctx, func(ctx context.Context) error {
		tx := must(db.BeginTx(ctx, nil))
		defer tx.Rollback()
		if attempts++; attempts == 1 {
			check(t, rows.add(ctx, tx, "before"))
			err := accede.Retry(ctx, func(ctx context.Context) error { return errorOf(tx.ExecContext(ctx, deadlock)) })
			contains(t, err.Error(), "not repeated")
			contains(t, rows.add(ctx, tx, "half").Error(), "repeat all of it")
			return cmp.Or(tx.Commit(), errors.New("it has committed"))
		}
		check(t, rows.add(ctx, tx, "whole"))
		as[error](t, rows.add(ctx, tx, "whole")) // any other error only undoes its statement
		return tx.Commit()
	}))
	rows.expect("whole")
}
