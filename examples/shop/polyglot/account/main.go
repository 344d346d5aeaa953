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
	"os"
	"os/signal"
	"syscall"

	"accede"
	"accede/accedepgx"

	"gorm.io/driver/postgres"
	"gorm.io/gorm"
)

func open(url string) (*gorm.DB, error) {
	pool, err := accedepgx.NewPool(context.Background(), url)
	if err != nil {
		return nil, err
	}
	dialector := postgres.New(postgres.Config{Conn: accedepgx.OpenDB(pool)})
	// The proxy may start after this service.
	return gorm.Open(dialector, &gorm.Config{DisableAutomaticPing: true})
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
