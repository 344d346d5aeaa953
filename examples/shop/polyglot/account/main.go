// The shop's account service, with GORM behind accede proxy.
//
//	account LISTEN    with ACCOUNT_DATABASE_URL
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"syscall"

	"accede"
	"accede/accedepgx"
	"accede/accedesql"

	"gorm.io/driver/mysql"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
)

func open(address string) (*gorm.DB, error) {
	dialector, err := dialectorOf(address)
	if err != nil {
		return nil, err
	}
	// The proxy may start after this service.
	return gorm.Open(dialector, &gorm.Config{DisableAutomaticPing: true})
}

func dialectorOf(address string) (gorm.Dialector, error) {
	parsed, err := url.Parse(address)
	if err != nil {
		return nil, err
	}
	if parsed.Scheme == "mysql" {
		db, err := accedesql.Open("mysql", parsed.User.Username()+"@tcp("+parsed.Host+")"+parsed.Path)
		return mysql.New(mysql.Config{Conn: db, SkipInitializeWithVersion: true}), err
	}
	pool, err := accedepgx.NewPool(context.Background(), address)
	if err != nil {
		return nil, err
	}
	return postgres.New(postgres.Config{Conn: accedepgx.OpenDB(pool)}), nil
}

// examples/README.md lists the statuses.
func handleDebit(db *gorm.DB) http.HandlerFunc {
	return func(answer http.ResponseWriter, request *http.Request) {
		var input payment
		if err := json.NewDecoder(request.Body).Decode(&input); err != nil || input.Paid <= 0 {
			http.Error(answer, "expected JSON with a user and a positive amount paid", http.StatusBadRequest)
			return
		}
		// The request's context carries the XID to the connection.
		balance, err := debit(request.Context(), db, input)
		switch {
		case errors.Is(err, errNotEnoughMoney):
			http.Error(answer, err.Error(), http.StatusUnprocessableEntity)
		case err != nil:
			http.Error(answer, err.Error(), http.StatusServiceUnavailable)
		default:
			// The caller may have disconnected.
			_ = json.NewEncoder(answer).Encode(balance)
		}
	}
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: account LISTEN")
	}
	db, err := open(os.Getenv("ACCOUNT_DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	http.Handle("POST /{$}", accede.StrictHandler(handleDebit(db)))
	http.HandleFunc("GET /health", func(http.ResponseWriter, *http.Request) {})
	stopped, _ := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	go func() { log.Fatal(http.ListenAndServe(os.Args[1], nil)) }()
	<-stopped.Done()
}
