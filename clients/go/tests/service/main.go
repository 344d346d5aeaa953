// The service that plays the scenarios of clients/testing/scenarios, with net/http and database/sql.
// Its argument chooses the pool: pq, which is the default, limited, which is pq with ten connections, or pgx.
package main

import (
	"bytes"
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strconv"

	"accede"
	"accede/accedepgx"
	"accede/accedesql"

	_ "github.com/lib/pq"
)

const insert = "INSERT INTO entry (id) VALUES ($1)"

var (
	db       *sql.DB
	verifier *accede.Verifier
	client   = &http.Client{Transport: accede.StrictTransport(nil, http.StatusNotFound)}
)

type txKey struct{}

// querier is a pool or a local transaction.
type querier interface {
	accede.Tx
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// database returns the local transaction of the enclosing step "atomic", or else the pool.
func database(ctx context.Context) querier {
	if tx, ok := ctx.Value(txKey{}).(*sql.Tx); ok {
		return tx
	}
	return db
}

func atomically(ctx context.Context, work func(context.Context) error) error {
	tx, isNested := ctx.Value(txKey{}).(*sql.Tx)
	if !isNested {
		return inTx(ctx, func(tx *sql.Tx) error { return work(context.WithValue(ctx, txKey{}, tx)) })
	}
	if _, err := tx.ExecContext(ctx, "SAVEPOINT step"); err != nil {
		return err
	}
	err, end := work(ctx), "RELEASE step"
	if err != nil {
		end = "ROLLBACK TO step; " + end
	}
	_, endErr := tx.ExecContext(ctx, end)
	return cmp.Or(err, endErr)
}

func inTx(ctx context.Context, work func(*sql.Tx) error) error {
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

func save(ctx context.Context, id string) error {
	return inTx(ctx, func(tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, insert, id)
		return err
	})
}

func balance(ctx context.Context) (amount string, err error) {
	err = db.QueryRowContext(ctx, "SELECT balance FROM account WHERE id = 'ann'").Scan(&amount)
	return amount, err
}

// sendPlainly ignores the status.
func sendPlainly(ctx context.Context, url string, body []byte) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	return response.Body.Close()
}

func send(ctx context.Context, method, url string, body []byte) error {
	request, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if response.StatusCode >= http.StatusBadRequest && response.StatusCode != http.StatusNotFound {
		return fmt.Errorf("status %d: %s", response.StatusCode, text)
	}
	return err
}

// take responds before it commits, and only logs a failure after that.
func take(w http.ResponseWriter, r *http.Request) error {
	responded := false
	err := inTx(r.Context(), func(tx *sql.Tx) error {
		_, err := tx.Exec(insert, r.FormValue("id"))
		if responded = err == nil; responded {
			fmt.Fprintln(w, "taken")
			w.(http.Flusher).Flush()
		}
		return err
	})
	if responded && err != nil {
		log.Print(err)
		return nil
	}
	return err
}

func order(_ http.ResponseWriter, r *http.Request) error {
	return inTx(r.Context(), func(tx *sql.Tx) error {
		return accede.Transaction(r.Context(), "order", func(ctx context.Context) error {
			if _, err := tx.ExecContext(ctx, insert, r.FormValue("id")); err != nil {
				return err
			}
			return send(ctx, http.MethodPost, r.FormValue("url"), nil)
		})
	})
}

func hook(_ http.ResponseWriter, r *http.Request) error {
	id := r.FormValue("id")
	if err := save(r.Context(), id); err != nil {
		return err
	}
	return accede.AfterCommit(r.Context(), func(ctx context.Context) error { return save(ctx, id+"-hook") })
}

func saveIfGiven(ctx context.Context, r *http.Request) error {
	if id := r.FormValue("id"); id != "" {
		return save(ctx, id)
	}
	return nil
}

// decline records its first status, because net/http cannot take that back for the 500 of an error.
func decline(w http.ResponseWriter, r *http.Request) (err error) {
	recorded := httptest.NewRecorder()
	accede.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		err = accede.Transaction(r.Context(), "decline", func(ctx context.Context) error {
			defer w.WriteHeader(http.StatusPaymentRequired)
			return saveIfGiven(ctx, r)
		})
	})).ServeHTTP(recorded, r)
	if err == nil {
		w.WriteHeader(recorded.Code)
	}
	return err
}

func forgiven(w http.ResponseWriter, r *http.Request) error {
	defer func() {
		if cause := recover(); cause != nil {
			fmt.Fprintln(w, cause)
		}
	}()
	if err := saveIfGiven(r.Context(), r); err != nil {
		return err
	}
	panic("forgiven")
}

func stream(w http.ResponseWriter, r *http.Request) error {
	size, err := strconv.Atoi(r.FormValue("bytes"))
	if err != nil {
		return err
	}
	for chunk := range slices.Chunk(bytes.Repeat([]byte("x"), size), 64<<10) {
		w.Write(chunk)
		w.(http.Flusher).Flush()
	}
	if err := save(r.Context(), r.FormValue("id")); err != nil {
		return err
	}
	_, err = io.WriteString(w, "done")
	return err
}

func open(url string) (*sql.DB, error) {
	if !slices.Contains(os.Args, "pgx") {
		return accedesql.Open("postgres", url)
	}
	pool, err := accedepgx.NewPool(context.Background(), url)
	if err != nil {
		return nil, err
	}
	return accedepgx.OpenDB(pool), nil
}

func main() {
	url := os.Getenv("DATABASE_URL") + "?sslmode=disable"
	var err error
	if db, err = open(url); err != nil {
		log.Fatal(err)
	}
	if slices.Contains(os.Args, "limited") {
		db.SetMaxOpenConns(10)
	}
	if verifier, err = accede.NewVerifier(os.Getenv("WEBHOOK_SECRET")); err != nil {
		log.Fatal(err)
	}
	address, routes := "127.0.0.1:"+os.Getenv("PORT"), http.NewServeMux()
	actions, err := accede.NewActions("http://"+address+"/accede", os.Getenv("WEBHOOK_SECRET"))
	if err != nil {
		log.Fatal(err)
	}
	defineActions(actions)
	routes.Handle("/accede/", actions)
	routes.HandleFunc("GET /health", func(http.ResponseWriter, *http.Request) {})
	for path, handle := range map[string]func(http.ResponseWriter, *http.Request) error{
		"/take": take, "/order": order, "/hook": hook, "/stream": stream, "/decline": decline, "/forgiven": forgiven, "/run": runSteps,
	} {
		routes.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
			if err := handle(w, r); err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
			}
		})
	}
	log.Fatal(http.ListenAndServe(address, accede.Handler(routes)))
}
