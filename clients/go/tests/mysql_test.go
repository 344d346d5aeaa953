package tests

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"accede"
	"accede/accedetest"

	"github.com/go-sql-driver/mysql"
	gormmysql "gorm.io/driver/mysql"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
	"gorm.io/gorm/schema"
)

func openMySQL(t *testing.T, connections int) *sql.DB {
	return openHooked(t, mySQLDSN("ACCEDE_TEST_MYSQL_PROXY_URL", ""), connections)
}

func eachMySQLProtocol(t *testing.T, connections int, test func(*testing.T, *sql.DB, items)) {
	for name, parameters := range map[string]string{"prepared": "parseTime=true", "text": "parseTime=true&interpolateParams=true"} {
		t.Run(name, func(t *testing.T) {
			db := openHooked(t, mySQLDSN("ACCEDE_TEST_MYSQL_PROXY_URL", parameters), connections)
			test(t, db, newItems(t, "ACCEDE_TEST_MYSQL_DIRECT_URL"))
		})
	}
}

func stateInMySQL(t *testing.T, err error) string {
	t.Helper()
	return string(as[*mysql.MySQLError](t, err).SQLState[:])
}

func toldXID(ctx context.Context, db *sql.DB) (told string) {
	if err := db.QueryRowContext(ctx, "SHOW accede.xid").Scan(&told); err != nil {
		return err.Error()
	}
	return told
}

func inSQLTx(ctx context.Context, db *sql.DB, work func(*sql.Tx) error) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err := work(tx); err != nil {
		return err
	}
	return tx.Commit()
}

func TestManyTransactionsOnTwoConnectionsToMySQL(t *testing.T) {
	eachMySQLProtocol(t, 2, func(t *testing.T, db *sql.DB, rows items) {
		prepared := must(db.Prepare(rows.sql("INSERT INTO item (name) VALUES (?)")))
		write := func(ctx context.Context, name, setting string) error {
			if told := toldXID(ctx, db); told != setting {
				t.Errorf("%s runs under %q instead of %q", name, told, setting)
			}
			return cmp.Or(rows.add(ctx, db, name+"a"), errorOf(prepared.ExecContext(ctx, name+"b")),
				accede.Retry(ctx, func(ctx context.Context) error {
					return inSQLTx(ctx, db, func(tx *sql.Tx) error { return rows.add(context.Background(), tx, name+"c") })
				}))
		}
		var kept []string
		var all sync.WaitGroup
		for n := range 16 {
			name, outcome := fmt.Sprint(n), error(nil)
			if n%4 == 0 {
				outcome = errSoldOut
			} else {
				kept = append(kept, name+"a", name+"b", name+"c")
			}
			all.Go(func() {
				var err error
				switch n % 4 {
				case 2:
					err = write(accede.Job(t.Context()), name, "local")
				case 3:
					err = write(accede.Local(t.Context()), name, "local")
				default:
					err = accede.Transaction(t.Context(), "many", func(ctx context.Context) error {
						return cmp.Or(write(ctx, name, accede.CurrentXID(ctx).String()), outcome)
					}, accede.WithUndoWait(time.Minute))
				}
				if err != outcome {
					t.Errorf("request %d: got %v, want %v", n, err, outcome)
				}
			})
		}
		all.Wait()
		rows.expect(strings.Join(slices.Sorted(slices.Values(kept)), " "))
	})
}

func TestNewConnectionToMySQLIsToldTheXID(t *testing.T) {
	eachMySQLProtocol(t, 1, func(t *testing.T, db *sql.DB, rows items) {
		var leaked context.Context
		rollBack(t, func(ctx context.Context) error {
			leaked = ctx
			check(t, rows.add(ctx, db, "first"))
			equal(t, as[*mysql.MySQLError](t, rows.add(ctx, db, "first")).Number, 1062)
			check(t, rows.add(ctx, db, "after an error"))

			// The driver closes a connection whose context ends.
			hurried, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
			defer cancel()
			as[error](t, errorOf(db.ExecContext(hurried, "SELECT sleep(?)", 1)))
			check(t, rows.add(ctx, db, "after a timeout"))

			abandoned, cancel := context.WithCancel(ctx)
			must(must(db.BeginTx(abandoned, nil)).ExecContext(ctx, "SELECT 1"))
			cancel()
			check(t, rows.add(ctx, db, "after a cancellation"))

			as[error](t, errorOf(db.ExecContext(accede.Local(ctx), "KILL connection_id()")))
			await(t, "the pool has a new connection", func() bool { return db.PingContext(ctx) == nil })
			return rows.add(ctx, db, "after a kill")
		})
		equal(t, stateInMySQL(t, rows.add(leaked, db, "late")), "0A000")
		equal(t, toldXID(leaked, db), "closed")
		check(t, rows.add(accede.Job(t.Context()), db, "plain"))
		rows.expect("plain")
	})
}

func TestEnclosingTransactionOfMySQL(t *testing.T) {
	eachMySQLProtocol(t, 1, func(t *testing.T, db *sql.DB, rows items) {
		local := accede.Local(t.Context())
		enclose := func(before, inside, after string) error {
			return inSQLTx(local, db, func(tx *sql.Tx) error {
				must(tx.Exec(rows.sql(before)))
				err := accede.Transaction(local, "enclosed", func(ctx context.Context) error {
					return errorOf(tx.ExecContext(ctx, rows.sql(inside)))
				})
				if err != nil {
					return err
				}
				return rows.add(local, tx, after)
			})
		}
		const read, write = "SELECT count(*) FROM item", "INSERT INTO item (name) VALUES ('w')"
		check(t, enclose(read, read, "a"))
		check(t, enclose(read, "SELECT id FROM item FOR UPDATE", "b"))
		stillOpen(t, enclose(read, write, "pending"))
		equal(t, sqlState(t, enclose(write, "DELETE FROM item", "outside")), "25006")
		check(t, enclose(write, read, "c"))
		rows.expect("a b c w")

		stillOpen(t, accede.Transaction(t.Context(), "by hand", func(ctx context.Context) error {
			conn := must(db.Conn(ctx))
			t.Cleanup(func() { conn.ExecContext(context.Background(), "ROLLBACK"); conn.Close() })
			must(conn.ExecContext(ctx, "START TRANSACTION"))
			check(t, rows.add(ctx, conn, "open"))
			equal(t, stateInMySQL(t, rows.add(local, conn, "leaves")), "0A000")
			return nil
		}, accede.WithUndoWait(0)))
	})
}

func TestResponseVouchesForATransactionOfMySQL(t *testing.T) {
	db, rows := openMySQL(t, 1), newItems(t, "ACCEDE_TEST_MYSQL_DIRECT_URL")
	handler := func(name string, end func(*sql.Tx) error) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			inSQLTx(r.Context(), db, func(tx *sql.Tx) error {
				rows.add(r.Context(), tx, name)
				io.WriteString(w, "done")
				return end(tx)
			})
		}
	}
	succeeds(t, handler("kept", func(*sql.Tx) error { return nil }))
	replaced(t, accede.Handler(handler("undone", func(*sql.Tx) error { return errSoldOut })), "rolled back after")
	replaced(t, accede.Handler(handler("failed", func(tx *sql.Tx) error {
		rows.add(t.Context(), tx, "kept")
		return nil
	})), "failed after")
	rows.expect("kept")
}

func TestRetryRepeatsAWriteToARowOfMySQLThatIsUndone(t *testing.T) {
	db, rows := openMySQL(t, 2), newItems(t, "ACCEDE_TEST_MYSQL_DIRECT_URL")
	check(t, rows.add(accede.Job(t.Context()), db, "a"))
	const rename = "UPDATE item SET name = concat(name, ?) WHERE id = 1"
	for _, run := range []func(func(context.Context) error) error{
		func(work func(context.Context) error) error { return accede.Transaction(t.Context(), "waits", work) },
		func(work func(context.Context) error) error { return work(accede.Local(t.Context())) },
	} {
		began, result := make(chan struct{}), make(chan error)
		begin := sync.OnceFunc(func() { close(began) })
		rollBack(t, func(ctx context.Context) error {
			must(db.ExecContext(ctx, rows.sql(rename), "-undone"))
			go func() {
				result <- run(func(ctx context.Context) error {
					return accede.Retry(ctx, func(ctx context.Context) error {
						return inSQLTx(ctx, db, func(tx *sql.Tx) error {
							begin()
							return errorOf(tx.Exec(rows.sql(rename), "b"))
						})
					})
				})
			}()
			<-began
			return nil
		})
		check(t, <-result)
	}
	rows.expect("abb")
}

func TestMessagesOfMySQLFollowTheGlobalTransaction(t *testing.T) {
	arrived := make(journal, 9)
	topic := subscribe(t, func(r *http.Request, _ string) error {
		arrived <- string(must(io.ReadAll(r.Body)))
		return nil
	})
	eachMySQLProtocol(t, 2, func(t *testing.T, db *sql.DB, rows items) {
		handle := func(body string) func(context.Context) error {
			return func(ctx context.Context) error {
				return accede.Retry(ctx, func(ctx context.Context) error {
					return inSQLTx(ctx, db, func(tx *sql.Tx) error {
						if isNew, err := accede.Record(ctx, tx, accede.MySQL, sampleID, rows.table); !isNew {
							return err
						}
						return errorOf(accede.Publish(ctx, tx, accede.MySQL, accede.Message{Topic: topic, Key: "k", Body: body}))
					})
				})
			}
		}
		// The duplicate arrives while the first delivery may still be undone.
		duplicate := make(chan error, 1)
		rollBack(t, func(ctx context.Context) error {
			check(t, handle("undone")(ctx))
			go func() { duplicate <- accede.Transaction(t.Context(), "duplicate", handle("kept\xff")) }()
			select {
			case err := <-duplicate:
				t.Fatalf("the duplicate did not wait: %v", err)
			case <-time.After(300 * time.Millisecond):
			}
			return nil
		})
		check(t, <-duplicate)
		equal(t, <-arrived, "kept\xff")

		check(t, inSQLTx(t.Context(), db, func(tx *sql.Tx) error {
			equal(t, must(accede.Record(t.Context(), tx, accede.MySQL, sampleID, rows.table)), false)
			var told string
			check(t, tx.QueryRow("SHOW accede.xid").Scan(&told))
			equal(t, told, "local")
			return nil
		}))
		equal(t, toldXID(t.Context(), db), "")
	})
}

type owner struct {
	ID        uint
	Name      string `gorm:"size:50;uniqueIndex"`
	Photo     []byte
	Pets      []pet `gorm:"constraint:OnDelete:CASCADE"`
	UpdatedAt time.Time
	DeletedAt gorm.DeletedAt
}

type pet struct {
	ID, OwnerID uint
	Name        string
}

func TestGORMOnMySQLCommitsAndRollsBackExactly(t *testing.T) {
	eachMySQLProtocol(t, 2, func(t *testing.T, conn *sql.DB, rows items) {
		db := must(gorm.Open(gormmysql.New(gormmysql.Config{Conn: conn}), &gorm.Config{
			NamingStrategy: schema.NamingStrategy{TablePrefix: rows.table[5:15]}, Logger: logger.Discard,
			TranslateError: true, PrepareStmt: strings.HasSuffix(t.Name(), "prepared"),
		}))
		check(t, db.WithContext(accede.Local(t.Context())).AutoMigrate(&owner{}, &pet{}))
		for _, name := range []string{"ann", "bob", "cy"} {
			check(t, db.WithContext(accede.Job(t.Context())).Create(&owner{Name: name, Photo: []byte{0xff, 0}, Pets: []pet{{Name: "rex"}}}).Error)
		}
		state := func() string {
			var owners []owner
			check(t, db.Unscoped().Preload("Pets").Order("id").Find(&owners).Error)
			return fmt.Sprint(owners)
		}
		change := func(ctx context.Context) error {
			db := db.WithContext(ctx)
			var ann owner
			check(t, db.Preload("Pets").First(&ann, "name = ?", "ann").Error)
			ann.Photo, ann.Pets = []byte{0xfe, '\''}, append(ann.Pets, pet{Name: "tom"})
			check(t, db.Save(&ann).Error)
			equal(t, db.Create(&owner{Name: "ann"}).Error, gorm.ErrDuplicatedKey)
			return db.Transaction(func(tx *gorm.DB) error {
				tx.Transaction(func(tx *gorm.DB) error { return cmp.Or(tx.Create(&owner{Name: "savepoint"}).Error, errSoldOut) })
				return cmp.Or(tx.Delete(&owner{}, "name = ?", "bob").Error, tx.Unscoped().Delete(&owner{}, "name = ?", "cy").Error,
					tx.Create([]*owner{{Name: "di", Pets: []pet{{Name: "a"}, {Name: "b"}}}, {Name: "ed"}}).Error)
			})
		}
		before := state()
		rollBack(t, change)
		equal(t, state(), before)

		check(t, accede.Transaction(t.Context(), "gorm", change))
		var names []string
		var pets int64
		check(t, cmp.Or(db.Model(&owner{}).Order("name").Pluck("name", &names).Error, db.Model(&pet{}).Count(&pets).Error))
		equal(t, fmt.Sprint(names, pets), "[ann di ed] 5")
	})
}

func TestEnvironmentOnMySQL(t *testing.T) {
	env := accedetest.Start(t, os.Getenv("ACCEDE_TEST_MYSQL_DIRECT_URL")+"_"+strings.ToLower(rand.Text()))
	db := openHooked(t, env.MySQLDSN(), 1)
	must(db.Exec("CREATE TABLE sale (id int PRIMARY KEY)"))
	sell := func(ctx context.Context) error { return errorOf(db.ExecContext(ctx, "INSERT INTO sale VALUES (1)")) }
	env.RolledBack(t, sell)
	contains(t, failureOf(t, func(failing testing.TB) {
		env.RolledBack(failing, func(context.Context) error { return sell(accede.Job(t.Context())) })
	}), ".sale")
}

func TestRetryRepeatsATextUnlessItHasCommittedAWrite(t *testing.T) {
	db := openHooked(t, mySQLDSN("ACCEDE_TEST_MYSQL_PROXY_URL", "multiStatements=true"), 1)
	// A bar separates the calls.
	for script, want := range map[string]int{
		"WRITE; FAIL":                             1,
		"BEGIN; WRITE; COMMIT; FAIL":              1,
		"BEGIN; WRITE; FAIL; COMMIT":              2,
		"START TRANSACTION|WRITE; FAIL|COMMIT":    2,
		"SELECT '; DELETE;'; FAIL; WRITE; -- end": 2,
	} {
		t.Run(script, func(t *testing.T) {
			rows, attempts := newItems(t, "ACCEDE_TEST_MYSQL_DIRECT_URL"), 0
			work := func(ctx context.Context) error {
				defer db.ExecContext(ctx, "ROLLBACK")
				fail := "DO 1"
				if attempts++; attempts == 1 {
					fail = "SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213"
				}
				words := strings.NewReplacer("WRITE", rows.sql("INSERT INTO item (name) VALUES (uuid())"), "FAIL", fail)
				for text := range strings.SplitSeq(words.Replace(script), "|") {
					if _, err := db.ExecContext(ctx, text); err != nil {
						return err
					}
				}
				return nil
			}
			err := accede.Retry(accede.Job(t.Context()), func(ctx context.Context) error { return accede.Retry(ctx, work) })
			equal(t, rows.value("SELECT count(*) FROM item"), "1")
			equal(t, attempts, want)
			equal(t, err == nil, want == 2)
		})
	}
}

// loseDeadlock makes the open local transaction, which has added the named item, the victim of a deadlock.
func (i items) loseDeadlock(ctx context.Context, victim accede.Tx, name string) {
	rival := must(i.direct.Begin())
	defer rival.Rollback()
	// InnoDB rolls back the transaction that has written less, whichever closes the cycle.
	for n := range 50 {
		check(i.t, i.add(ctx, rival, fmt.Sprint("rival ", n)))
	}
	ended := make(chan error, 1)
	go func() { ended <- cmp.Or(i.add(ctx, rival, name), rival.Rollback()) }()
	equal(i.t, as[*mysql.MySQLError](i.t, i.add(ctx, victim, "rival 0")).Number, 1213)
	check(i.t, <-ended)
}

func TestConnectionToMySQLReleasedAfterADeadlockNeedsNoRollback(t *testing.T) {
	db, rows := openMySQL(t, 1), newItems(t, "ACCEDE_TEST_MYSQL_DIRECT_URL")
	check(t, accede.Transaction(t.Context(), "released", func(ctx context.Context) error {
		conn := must(db.Conn(ctx))
		must(conn.ExecContext(ctx, "BEGIN"))
		check(t, rows.add(ctx, conn, "before"))
		rows.loseDeadlock(ctx, conn, "before")
		check(t, conn.Close())
		return rows.add(ctx, db, "next")
	}))
	rows.expect("next")
}
