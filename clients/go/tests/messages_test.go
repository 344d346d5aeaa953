package tests

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"database/sql"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"accede"
	"accede/accedepgx"

	_ "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
)

const (
	awkward  = "C:\\tmp \\x41 \"quoted\" it's %41 $1 ? + <\n\u00e9\u4e16\U0001f600"
	sampleID = "0b0e7d0c-51a3-4c5e-9d57-3f1c2a4b6d8e"
)

var (
	secrets     = strings.Fields(os.Getenv("ACCEDE_TEST_SECRETS"))
	otherSecret = "whsec_" + strings.Repeat("A", 32)
)

// local is a local transaction of any stack.
type local struct {
	exec    func(query string) error
	scan    func(query string, into any) error
	publish func(accede.Message) (string, error)
	receive func(r *http.Request, subscription string) (*accede.Received, error)
}

type transactor func(work func(local) error) error

func openSQL(t *testing.T, driver, source string) *sql.DB {
	db := must(sql.Open(driver, source))
	t.Cleanup(func() { db.Close() })
	return db
}

func openMariaDB(t *testing.T) *sql.DB {
	return openSQL(t, "mysql", mySQLDSN("ACCEDE_TEST_MARIADB_URL", ""))
}

func transactors(t *testing.T) map[string]transactor {
	ctx, verifier := t.Context(), must(accede.NewVerifier(secrets...))
	standard := func(tx gorm.ConnPool, dialect accede.Dialect) local {
		return local{
			func(query string) error { return errorOf(tx.ExecContext(ctx, query)) },
			func(query string, into any) error { return tx.QueryRowContext(ctx, query).Scan(into) },
			func(m accede.Message) (string, error) { return accede.Publish(ctx, tx, dialect, m) },
			func(r *http.Request, name string) (*accede.Received, error) {
				return accede.Receive(r, tx, dialect, verifier, name)
			},
		}
	}
	on := func(db *sql.DB, dialect accede.Dialect) transactor {
		return func(work func(local) error) error {
			tx := must(db.Begin())
			defer tx.Rollback()
			if err := work(standard(tx, dialect)); err != nil {
				return err
			}
			return tx.Commit()
		}
	}
	pool := openPool(t, poolConfig(4))
	proxied := openSQL(t, "pgx", localURL())
	orm := must(gorm.Open(postgres.New(postgres.Config{Conn: proxied}), &gorm.Config{PrepareStmt: true}))
	return map[string]transactor{
		"direct":  on(openSQL(t, "pgx", os.Getenv("ACCEDE_TEST_DIRECT_URL")), accede.PostgreSQL),
		"MariaDB": on(openMariaDB(t), accede.MySQL),
		"GORM": func(work func(local) error) error {
			return orm.Transaction(func(tx *gorm.DB) error { return work(standard(tx.Statement.ConnPool, accede.PostgreSQL)) })
		},
		"pgx": func(work func(local) error) error {
			return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
				must(tx.Exec(ctx, "SET LOCAL accede.xid = ''"))
				return work(local{
					func(query string) error { return errorOf(tx.Exec(ctx, query)) },
					func(query string, into any) error { return tx.QueryRow(ctx, query).Scan(into) },
					func(m accede.Message) (string, error) { return accedepgx.Publish(ctx, tx, m) },
					func(r *http.Request, name string) (*accede.Received, error) {
						return accedepgx.Receive(r, tx, verifier, name)
					},
				})
			})
		},
	}
}

// subscribe serves a new topic until the test ends. An error of the handler is status 500.
func subscribe(t *testing.T, handle func(r *http.Request, topic string) error) string {
	topic, url := rand.Text(), newReceiverURL()
	receive(t, url, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := handle(r, topic); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	}))
	check(t, cli(fmt.Sprintf("subscription add %s %[1]s --url %s", topic, url)).Run())
	return topic
}

type change struct {
	Version int
	Text    string
}

func TestCommittedMessagesTakeEffectOnceAndInOrder(t *testing.T) {
	for name, inTransaction := range transactors(t) {
		t.Run(name, func(t *testing.T) {
			var duplicates atomic.Int32
			topic := subscribe(t, func(r *http.Request, topic string) error {
				var got change
				isFirst := r.Header.Get("Accede-Attempt") == "1"
				err := inTransaction(func(tx local) error {
					message, err := tx.receive(r, topic)
					if err != nil {
						t.Error(err)
					}
					if message == nil {
						duplicates.Add(1)
						return err
					}
					if json.Unmarshal(message.Body, &got) != nil || got.Text != awkward || message.Topic != topic ||
						message.Headers["note"] != awkward || message.Headers["content-type"] != "application/json" {
						t.Errorf("the message changed: %+v", message)
					}
					err = tx.exec(fmt.Sprintf("INSERT INTO ledger (account, version) VALUES ('%s', %d)", message.Key, got.Version))
					if isFirst && got.Version == 1 {
						return errSoldOut
					}
					return err
				})
				if isFirst && got.Version == 2 {
					return errSoldOut // as if the response were lost after the commit
				}
				return err
			})

			accounts := []string{rand.Text(), rand.Text()}
			check(t, inTransaction(func(tx local) error {
				return tx.exec(fmt.Sprintf("INSERT INTO balance VALUES ('%s', 0), ('%s', 0)", accounts[0], accounts[1]))
			}))
			var senders sync.WaitGroup
			for n := range 12 {
				senders.Go(func() {
					err := inTransaction(func(tx local) error {
						key, body := accounts[n%2], change{Text: awkward}
						err := cmp.Or(
							tx.exec("UPDATE balance SET version = version + 1 WHERE id = '"+key+"'"),
							tx.scan("SELECT version FROM balance WHERE id = '"+key+"'", &body.Version))
						if n%3 == 0 {
							body.Version, err = -1, errSoldOut
						}
						message := accede.Message{Topic: topic, Key: key, Headers: map[string]string{"note": awkward}, Body: body}
						return cmp.Or(errorOf(tx.publish(message)), err)
					})
					if err != nil && err != errSoldOut {
						t.Error(err)
					}
				})
			}
			senders.Wait()

			versions := "string_agg(version::text, ',' ORDER BY id)"
			if name == "MariaDB" {
				versions = "group_concat(version ORDER BY id)"
			}
			for _, account := range accounts {
				var ledger string
				await(t, "the last message has arrived", func() bool {
					query := "SELECT coalesce(" + versions + ", '') FROM ledger WHERE account = '" + account + "'"
					check(t, inTransaction(func(tx local) error { return tx.scan(query, &ledger) }))
					return strings.Contains(ledger, "4")
				})
				equal(t, ledger, "1,2,3,4")
			}
			equal(t, duplicates.Load() >= 2, true)
		})
	}
}

func TestBodiesArriveUnchanged(t *testing.T) {
	var arrived sync.Map
	verifier := must(accede.NewVerifier(secrets[1]))
	topic := subscribe(t, func(r *http.Request, _ string) error {
		message, err := verifier.Message(r.Header, must(io.ReadAll(r.Body)))
		if err == nil {
			arrived.Store(message.ID, message.Key+"|"+string(message.Body))
		}
		return err
	})
	binary, sent := make([]byte, 65536), map[string]string{}
	rand.Read(binary)
	for _, inTransaction := range transactors(t) {
		check(t, inTransaction(func(tx local) error {
			for _, m := range []accede.Message{{Body: []byte(nil)}, {Body: ""}, {Body: binary}, {Key: awkward, Body: awkward}} {
				m.Topic = topic
				sent[must(tx.publish(m))] = fmt.Sprintf("%s|%s", m.Key, m.Body)
			}
			return nil
		}))
	}
	for id, want := range sent {
		await(t, "the message has arrived", func() bool { _, ok := arrived.Load(id); return ok })
		got, _ := arrived.Load(id)
		equal(t, got == want, true)
	}
}

func signed(id, secret string, age int64) *http.Request { return signedBody(id, secret, age, "{}") }

func signedBody(id, secret string, age int64, body string) *http.Request {
	timestamp := fmt.Sprint(time.Now().Unix() - age)
	mac := hmac.New(sha256.New, must(base64.StdEncoding.DecodeString(secret[6:])))
	fmt.Fprintf(mac, "%s.%s.%s", id, timestamp, body)
	r := httptest.NewRequest("POST", "/", strings.NewReader(body))
	r.Header = http.Header{
		"webhook-id":        {id},
		"WEBHOOK-TIMESTAMP": {timestamp},
		"Webhook-Signature": {"v1a,AAAA v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil))},
		"ce-type":           {"t"},
	}
	return r
}

func TestOneOfSeveralConcurrentDuplicatesIsNew(t *testing.T) {
	for name, inTransaction := range transactors(t) {
		var fresh atomic.Int32
		var handlers sync.WaitGroup
		for range 4 {
			handlers.Go(func() {
				err := inTransaction(func(tx local) error {
					message, err := tx.receive(signed(sampleID, secrets[0], 0), name)
					if message != nil {
						fresh.Add(1)
					}
					return err
				})
				if err != nil {
					t.Error(err)
				}
			})
		}
		handlers.Wait()
		equal(t, fresh.Load(), 1)
	}
}

func TestForgedStaleAndTamperedRequestsAreRefused(t *testing.T) {
	verifier := must(accede.NewVerifier(secrets[1], secrets[0][6:]))
	refuse := func(r *http.Request, reason string) {
		t.Helper()
		err := errorOf(accede.Receive(r, nil, accede.PostgreSQL, verifier, "s"))
		contains(t, as[*accede.VerificationError](t, err).Reason, reason)
	}
	for _, age := range []int64{-290, 290} {
		equal(t, must(verifier.Verify(signed(sampleID, secrets[0], age).Header, []byte("{}"))), sampleID)
		refuse(signed(sampleID, secrets[0], age*31/29), "5 minutes")
	}
	refuse(signed(sampleID, otherSecret, 0), "no signature")
	for _, c := range [][3]string{
		{"webhook-id", "1" + sampleID[1:], "no signature"},
		{"WEBHOOK-TIMESTAMP", "soon", "malformed"},
		{"Webhook-Signature", "", "no header"},
		{"ce-type", "%ff", "malformed"},
		{"ce-accedeheaders", "[]", "object of strings"},
	} {
		r := signed(sampleID, secrets[0], 0)
		r.Header[c[0]] = []string{c[1]}
		refuse(r, c[2])
	}
	r := signed(sampleID, secrets[0], 0)
	r.Body = io.NopCloser(strings.NewReader("[]"))
	refuse(r, "no signature")
	contains(t, fmt.Sprint(errorOf(accede.Receive(r, nil, accede.PostgreSQL, verifier, "s"))), "already read")
	r.Body = io.NopCloser(bytes.NewReader(make([]byte, 65537)))
	refuse(r, "larger")

	for _, id := range []string{"0000026c8f400001-4-run", "check-" + sampleID} {
		equal(t, must(verifier.Verify(signed(id, secrets[0], 0).Header, []byte("{}"))), id)
		refuse(signed(id, secrets[0], 0), "not a message")
	}
}

func TestBadSecretsAreRefusedAndNotShown(t *testing.T) {
	for _, given := range [][]string{nil, {""}, {"whsec_hunter22"}, {secrets[0], secrets[0] + "hunter!"}} {
		text := fmt.Sprint(errorOf(accede.NewVerifier(given...)))
		contains(t, text, "secret")
		equal(t, strings.Contains(text, "hunter"), false)
	}
}

func TestPublishRefusesBadMessagesAndTransactions(t *testing.T) {
	ctx, db := t.Context(), openSQL(t, "pgx", localURL())
	tx := must(db.Begin())
	defer tx.Rollback()
	wide := func(size int) string { return strings.Repeat("é", size/2) + strings.Repeat("a", size%2) }
	for reason, m := range map[string]accede.Message{
		"topic is empty":          {},
		"topic has 129 bytes":     {Topic: wide(129)},
		"key has 1025 bytes":      {Topic: "t", Key: wide(1025)},
		"key has a NUL":           {Topic: "t", Key: "\x00"},
		"headers has 16385 bytes": {Topic: "t", Headers: map[string]string{"h": wide(16377)}, Body: ""},
		"is not UTF-8":            {Topic: "t", Headers: map[string]string{"h": "\xff"}},
		"body has 65537 bytes":    {Topic: "t", Body: wide(65537)},
		"not a JSON value":        {Topic: "t", Body: make(chan int)},
		"value[] is not UTF-8":    {Topic: "t", Body: []string{"\xff"}},
		"key that is not UTF-8":   {Topic: "t", Body: map[string]int{"\xff": 1}},
		"value has no exported":   {Topic: "t", Body: struct{ id int }{7}},
		"value[] has no exported": {Topic: "t", Body: map[string]any{"cause": errSoldOut}},
	} {
		contains(t, fmt.Sprint(errorOf(accede.Publish(ctx, tx, accede.PostgreSQL, m))), reason)
	}
	largest := accede.Message{Topic: wide(128), Key: wide(1024), Headers: map[string]string{"h": wide(16376)}, Body: wide(65536)}
	must(accede.Publish(ctx, tx, accede.PostgreSQL, largest))
	for _, body := range []any{nil, struct{}{}, streamed{cents: 7}, appended{"a"}, []any{time.Now(), "\ufffd", []byte{0xff}}, struct {
		ID    int
		Cause error `json:"-"`
		cache string
	}{1, errSoldOut, "\xff"}} {
		must(accede.Publish(ctx, tx, accede.PostgreSQL, accede.Message{Topic: "t", Body: body}))
	}

	contains(t, fmt.Sprint(errorOf(accede.Publish(ctx, db, accede.PostgreSQL, largest))), "not a transaction")
	contains(t, fmt.Sprint(errorOf(accede.Record(ctx, db, accede.PostgreSQL, sampleID, "s"))), "not a transaction")
	for _, dialect := range []accede.Dialect{accede.PostgreSQL, accede.MySQL} {
		joined := accede.WithXID(ctx, 1)
		contains(t, as[*accede.MessageError](t, errorOf(accede.Publish(joined, tx, dialect, largest))).Error(), "cannot join")
		contains(t, as[*accede.MessageError](t, errorOf(accede.Record(joined, tx, dialect, sampleID, "s"))).Error(), "cannot join")
	}
}

func TestMessagesFollowTheGlobalTransaction(t *testing.T) {
	var arrived sync.Map
	topic := subscribe(t, func(r *http.Request, _ string) error {
		arrived.Store(string(must(io.ReadAll(r.Body))), true)
		return nil
	})
	verifier := must(accede.NewVerifier(secrets...))
	eachDriver(t, func(t *testing.T, begin beginner, rows customers) {
		subscription := rows.email("inbox")
		handle := func(body string) func(context.Context) error {
			return func(ctx context.Context) error {
				tx := begin(ctx)
				defer tx.rollBack()
				// The request's own context has no XID.
				equal(t, must(tx.receive(signed(sampleID, secrets[0], 0), verifier, subscription)) != nil, true)
				must(tx.publish(ctx, accede.Message{Topic: topic, Key: subscription, Body: rows.email(body)}))
				return tx.commit()
			}
		}
		var leaked context.Context
		rollBack(t, func(ctx context.Context) error {
			leaked = ctx
			return handle("undone")(ctx)
		})
		late := begin(leaked)
		defer late.rollBack()
		for _, ctx := range []context.Context{leaked, t.Context()} {
			as[*accede.MessageError](t, errorOf(late.publish(ctx, accede.Message{Topic: topic})))
		}
		check(t, accede.Transaction(t.Context(), "publishes", handle("kept")))
		await(t, "the message has arrived", func() bool { _, ok := arrived.Load(rows.email("kept")); return ok })
		_, wasSent := arrived.Load(rows.email("undone"))
		equal(t, wasSent, false)

		outside := begin(t.Context())
		defer outside.rollBack()
		equal(t, must(outside.receive(signed(sampleID, secrets[0], 0), verifier, subscription)) == nil, true)
		check(t, cmp.Or(outside.exec(t.Context(), insert, rows.email("plain")), outside.commit()))
		rows.expect("plain")
	})
}

func TestReceiveWithTheRequestContextIsRefusedInsideATransaction(t *testing.T) {
	verifier := must(accede.NewVerifier(secrets...))
	eachDriver(t, func(t *testing.T, begin beginner, rows customers) {
		as[*accede.MessageError](t, accede.Middleware{}.Serve(t.Context(), nil, func(request context.Context) error {
			return accede.Transaction(request, "mistaken", func(context.Context) error {
				tx := begin(request)
				defer tx.rollBack()
				return errorOf(tx.receive(signed(sampleID, secrets[0], 0).WithContext(request), verifier, rows.email("inbox")))
			})
		}))
	})
}
