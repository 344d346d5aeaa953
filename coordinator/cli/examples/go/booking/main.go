// The booking service: books a room and charges the wallet service, in one global transaction.
package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"accede"
	"accede/accedepgx"

	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	// Used unless DATABASE_URL is set. This is the address of `accede proxy`.
	defaultDatabase = "postgres://postgres@127.0.0.1:6544/booking"
	listen          = "127.0.0.1:8082"
	wallet          = "http://127.0.0.1:8081"
)

var (
	pool   *pgxpool.Pool
	client = &http.Client{Transport: accede.Transport(nil)}
)

// booking is the body of POST /book.
type booking struct {
	Guest, Room string
	Euros       uint32
	Seconds     uint32 // how long to keep the transaction open after the payment
}

// book is a global transaction: nil commits in both databases, an error undoes both.
func book(ctx context.Context, b booking) error {
	return accede.Transaction(ctx, "book", func(ctx context.Context) error {
		if _, err := pool.Exec(ctx, "INSERT INTO booking (room, guest) VALUES ($1, $2)", b.Room, b.Guest); err != nil {
			return err
		}
		if err := pay(ctx, b.Guest, b.Euros); err != nil {
			return err
		}
		time.Sleep(time.Duration(b.Seconds) * time.Second)
		return nil
	}, accede.WithTimeout(30*time.Second))
}

// pay calls the wallet. The client sends the XID that it finds in ctx.
func pay(ctx context.Context, owner string, euros uint32) error {
	body, _ := json.Marshal(map[string]any{"owner": owner, "euros": euros})
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, wallet+"/pay", bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	paid, err := client.Do(request)
	if err != nil {
		return err
	}
	defer paid.Body.Close()
	if paid.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(paid.Body)
		return errors.New(strings.TrimSpace(string(text)))
	}
	return nil
}

func postBook(w http.ResponseWriter, r *http.Request) {
	var b booking
	if err := json.NewDecoder(r.Body).Decode(&b); err != nil || b.Guest == "" || b.Room == "" {
		http.Error(w, "send a guest, a room and euros as JSON", http.StatusBadRequest)
		return
	}
	err := book(r.Context(), b)
	if _, isUnknown := errors.AsType[*accede.OutcomeUnknownError](err); isUnknown {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	} else if err != nil {
		http.Error(w, "nothing is booked: "+err.Error(), http.StatusConflict)
	} else {
		fmt.Fprintf(w, "%s has the %s room\n", b.Guest, b.Room)
	}
}

func rooms(w http.ResponseWriter, r *http.Request) {
	var lines string
	query := `SELECT coalesce(string_agg(room || ': ' || guest || E'\n', ''), '') FROM booking`
	if err := pool.QueryRow(r.Context(), query).Scan(&lines); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	fmt.Fprint(w, lines)
}

func main() {
	var err error
	pool, err = accedepgx.NewPool(context.Background(), cmp.Or(os.Getenv("DATABASE_URL"), defaultDatabase))
	if err != nil {
		log.Fatal(err)
	}
	routes := http.NewServeMux()
	routes.HandleFunc("POST /book", postBook)
	routes.HandleFunc("GET /rooms", rooms)
	listener, err := net.Listen("tcp", listen)
	if err != nil {
		log.Fatal(err)
	}
	log.Print("booking serves http://", listen)
	log.Fatal(http.Serve(listener, routes))
}
