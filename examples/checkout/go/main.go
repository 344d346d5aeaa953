// The checkout in Go, with net/http and pgx. ../README.md lists its routes and settings.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"net/http"
	"os"
	"time"

	"accede"
	"accede/accedepgx"
)

const maxBodyBytes = 64 << 10

func main() {
	secret, payments := os.Getenv("WEBHOOK_SECRET"), provider(os.Getenv("PROVIDER_URL"))
	timeout := must(time.ParseDuration(os.Getenv("ORDER_TIMEOUT") + "s"))
	actions := must(accede.NewActions(os.Getenv("PUBLIC_URL")+"/accede", secret))
	pool := must(accedepgx.NewPool(context.Background(), os.Getenv("DATABASE_URL")))
	orders := shop{pool, defineCharge(actions, payments, timeout), timeout}

	http.Handle("/accede/", actions)
	http.Handle("POST /orders", handleOrder(orders))
	http.Handle("POST /events/order-placed", handlePlaced(must(accede.NewVerifier(secret)), payments))
	http.HandleFunc("GET /health", func(http.ResponseWriter, *http.Request) {})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}

func handleOrder(orders shop) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var o order
		if json.NewDecoder(io.LimitReader(r.Body, maxBodyBytes)).Decode(&o) != nil || o.ID == "" || o.Cents <= 0 {
			http.Error(w, "expected JSON with an id, a product and a positive amount of cents", http.StatusBadRequest)
			return
		}
		placed, err := orders.place(r.Context(), o)
		if err != nil {
			http.Error(w, err.Error(), statusOf(err))
			return
		}
		w.Header().Set("Content-Type", "application/json")
		json.NewEncoder(w).Encode(placed)
	}
}

func statusOf(err error) int {
	switch {
	case errors.Is(err, errDeclined):
		return http.StatusPaymentRequired
	case errors.Is(err, errSoldOut):
		return http.StatusConflict
	case errors.As(err, new(*accede.KeyReusedError)):
		return http.StatusUnprocessableEntity
	case errors.As(err, new(*accede.InProgressError)):
		return http.StatusTooEarly
	}
	return http.StatusServiceUnavailable
}

// handlePlaced may get a message twice, so its id is the email's reference.
func handlePlaced(verifier *accede.Verifier, mail provider) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		// A body that is cut off fails the signature.
		body, _ := io.ReadAll(io.LimitReader(r.Body, maxBodyBytes))
		message, err := verifier.Message(r.Header, body)
		if err != nil {
			http.Error(w, err.Error(), http.StatusUnauthorized)
			return
		}
		var placed struct{ ID string }
		if err = json.Unmarshal(message.Body, &placed); err == nil {
			err = mail.email(r.Context(), message.ID, placed.ID)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
