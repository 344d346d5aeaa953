package tests

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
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
