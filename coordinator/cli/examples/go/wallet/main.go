// The wallet service: keeps the guests' balances.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"

	"accede"
	"accede/accedepgx"

	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	// Used unless DATABASE_URL is set. This is the address of `accede proxy`.
	defaultDatabase = "postgres://postgres@127.0.0.1:6543/wallet"
	listen          = "127.0.0.1:8081"
)

var pool *pgxpool.Pool

// pay joins the caller's transaction: the pool takes the XID from the request's context.
func pay(w http.ResponseWriter, r *http.Request) {
	var payment struct {
		Owner string
		Euros uint32
	}
	if err := json.NewDecoder(r.Body).Decode(&payment); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	paid, err := pool.Exec(r.Context(),
		"UPDATE account SET euros = euros - $1 WHERE owner = $2 AND euros >= $1", payment.Euros, payment.Owner)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	} else if paid.RowsAffected() == 0 {
		http.Error(w, fmt.Sprintf("%s does not have %d euros", payment.Owner, payment.Euros), http.StatusConflict)
	}
}

func account(w http.ResponseWriter, r *http.Request) {
	owner := r.PathValue("owner")
	var euros int64
	if err := pool.QueryRow(r.Context(), "SELECT euros FROM account WHERE owner = $1", owner).Scan(&euros); err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	fmt.Fprintf(w, "%s has %d euros\n", owner, euros)
}

func main() {
	var err error
	pool, err = accedepgx.NewPool(context.Background(), cmp.Or(os.Getenv("DATABASE_URL"), defaultDatabase))
	if err != nil {
		log.Fatal(err)
	}
	routes := http.NewServeMux()
	routes.HandleFunc("POST /pay", pay)
	routes.HandleFunc("GET /accounts/{owner}", account)
	listener, err := net.Listen("tcp", listen)
	if err != nil {
		log.Fatal(err)
	}
	log.Print("the wallet serves http://", listen)
	log.Fatal(http.Serve(listener, accede.StrictHandler(routes)))
}
