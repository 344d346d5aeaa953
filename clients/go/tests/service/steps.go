package main

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"time"

	"accede"
)

// run is one request to /run.
type run struct {
	Notes []string `json:"notes"`
	Error string   `json:"error,omitempty"`

	request *http.Request
	body    []byte
	status  int
	pending []*sql.Tx
}

func runSteps(w http.ResponseWriter, r *http.Request) (err error) {
	current := run{Notes: []string{}, request: r, status: http.StatusOK}
	if current.body, err = io.ReadAll(r.Body); err != nil {
		return err
	}
	if r.Method == http.MethodGet {
		current.body = []byte(r.FormValue("steps"))
	}
	var steps []any
	if err := json.Unmarshal(current.body, &steps); err != nil {
		return err
	}
	err = current.steps(r.Context(), steps)
	for _, tx := range current.pending {
		tx.Commit()
	}
	w.Header().Set("Content-Type", "application/json")
	current.noteFailure(err)
	if current.status/100 == 3 {
		w.Header().Set("Location", "/health")
	}
	w.WriteHeader(current.status)
	return json.NewEncoder(w).Encode(current)
}

func (r *run) noteFailure(err error) {
	if err != nil {
		log.Print(err)
		r.Error, r.status = nameOf(err), http.StatusInternalServerError
	}
}

// later runs the steps once the URL has responded, and posts their result there.
func later(ctx context.Context, url string, steps []any) {
	report := func(value any) {
		body, _ := json.Marshal(value)
		response, err := http.Post(url, "application/json", bytes.NewReader(body))
		if err != nil {
			log.Print(err)
			return
		}
		response.Body.Close()
	}
	report(struct{}{})
	late := run{Notes: []string{}}
	late.noteFailure(late.steps(ctx, steps))
	report(late)
}

func nameOf(err error) string {
	var rolledBack *accede.RolledBackError
	var coded interface{ SQLState() string }
	switch {
	case errors.As(err, &rolledBack):
		return "RolledBackError:" + rolledBack.Code()
	case errors.As(err, new(*accede.BeginError)):
		return "BeginError"
	case errors.As(err, new(*accede.OutcomeUnknownError)):
		return "OutcomeUnknownError"
	case errors.As(err, new(*accede.MessageError)):
		return "MessageError"
	case errors.As(err, new(*accede.VerificationError)):
		return "VerificationError"
	case errors.As(err, new(*accede.ActionError)):
		return "ActionError"
	case errors.As(err, new(*accede.InProgressError)):
		return "InProgressError"
	case errors.As(err, new(*accede.KeyReusedError)):
		return "KeyReusedError"
	case errors.As(err, new(*accede.LockTimeoutError)):
		return "LockTimeoutError"
	case errors.As(err, new(*accede.LockLostError)):
		return "LockLostError"
	case errors.As(err, &coded):
		return coded.SQLState()
	}
	return "failed"
}

func (r *run) steps(ctx context.Context, steps []any) error {
	for _, each := range steps {
		step := each.([]any)
		if err := r.step(ctx, step[0].(string), step[1:]); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) step(ctx context.Context, name string, args []any) error {
	inner := func(ctx context.Context) error { return r.steps(ctx, args[len(args)-1].([]any)) }
	hook := func(ctx context.Context) error { return save(ctx, args[0].(string)) }
	timeout := accede.WithTimeout(30 * time.Second)
	switch name {
	case "transaction":
		return accede.Transaction(ctx, "scenario", inner, timeout)
	case "transaction_with_retries":
		return accede.Transaction(ctx, "scenario", inner, timeout, accede.WithRetries(2))
	case "keyed":
		var result string
		return r.note(&result, accede.Transaction(ctx, "scenario", func(ctx context.Context) error {
			result = args[2].(string)
			return inner(ctx)
		}, timeout, accede.WithKey(args[0].(string)), accede.WithRequest(args[1]), accede.WithResult(&result)))
	case "act":
		result, err := defined[args[0].(string)].Call(ctx, args[1])
		return r.note(&result, err)
	case "saga":
		return r.saga(ctx, args[0].([]any))
	case "lock":
		return r.lock(ctx, args[0].(string), args[1].(map[string]any), inner)
	case "sql":
		_, err := database(ctx).ExecContext(ctx, args[0].(string))
		return err
	case "atomic":
		return atomically(ctx, inner)
	case "local":
		return inner(accede.Local(ctx))
	case "retry":
		return accede.Retry(ctx, inner)
	case "lose":
		return inner(context.Background())
	case "later":
		go later(context.WithoutCancel(ctx), args[0].(string), args[1].([]any))
		return nil
	case "after_block":
		xid, err := accede.ParseXID(args[0].(string))
		if err != nil {
			return err
		}
		// WithXID has no end that a goroutine could outlive.
		return inner(accede.WithXID(ctx, xid))
	case "catch":
		if err := inner(ctx); err != nil {
			r.Notes = append(r.Notes, nameOf(err))
		}
		return nil
	case "after_commit":
		return accede.AfterCommit(ctx, hook)
	case "after_rollback":
		return accede.AfterRollback(ctx, hook)
	case "roll_back_only":
		return accede.RollBackOnly(ctx, "asked")
	case "safe_to_repeat":
		accede.SafeToRepeat(ctx)
		return nil
	case "respond":
		r.status = int(args[0].(float64))
		return nil
	case "fail":
		return errors.New("the step failed")
	case "call", "put":
		body, _ := json.Marshal(args[1])
		return send(ctx, map[string]string{"call": http.MethodPost, "put": http.MethodPut}[name], args[0].(string), body)
	case "get":
		steps, _ := json.Marshal(args[1])
		return send(ctx, http.MethodGet, args[0].(string)+"?steps="+url.QueryEscape(string(steps)), nil)
	case "plain":
		body, _ := json.Marshal(args[1])
		return sendPlainly(ctx, args[0].(string), body)
	case "outcome":
		return r.outcome(ctx, args[0].(string))
	case "balance":
		amount, err := balance(ctx)
		return r.note(&amount, err)
	case "add":
		_, err := db.ExecContext(ctx, "UPDATE account SET balance = balance + $1 WHERE id = $2", int(args[1].(float64)), args[0])
		return err
	}
	return r.entryStep(ctx, name, args[0].(string))
}

func (r *run) entryStep(ctx context.Context, name, id string) error {
	switch name {
	case "write":
		if tx, isAtomic := ctx.Value(txKey{}).(*sql.Tx); isAtomic {
			_, err := tx.ExecContext(ctx, insert, id)
			return err
		}
		return save(ctx, id)
	case "count":
		var count string
		return r.note(&count, database(ctx).QueryRowContext(ctx, "SELECT count(*) FROM entry WHERE id = $1", id).Scan(&count))
	case "pending":
		tx, err := db.BeginTx(ctx, nil)
		if err == nil {
			r.pending = append(r.pending, tx)
			_, err = tx.Exec("SELECT add_entry($1)", id)
		}
		return err
	case "publish":
		return inTx(ctx, func(tx *sql.Tx) error {
			_, err := accede.Publish(ctx, tx, accede.PostgreSQL, accede.Message{Topic: "entry.saved", Body: id})
			return err
		})
	case "receive":
		result, request := "duplicate", r.request.WithContext(ctx)
		request.Body = io.NopCloser(bytes.NewReader(r.body))
		return r.note(&result, inTx(ctx, func(tx *sql.Tx) error {
			message, err := accede.Receive(request, tx, accede.PostgreSQL, verifier, "scenarios")
			if message != nil {
				result = "received"
				_, err = tx.Exec(insert, id)
			}
			return err
		}))
	}
	return errors.New("unknown step " + name)
}

func (r *run) outcome(ctx context.Context, text string) error {
	xid, err := accede.ParseXID(text)
	if err != nil {
		return err
	}
	outcome, err := accede.OutcomeOf(ctx, xid)
	name := map[accede.Outcome]string{accede.Active: "ACTIVE", accede.Committed: "COMMITTED", accede.RolledBack: "ROLLED_BACK"}[outcome]
	return r.note(&name, err)
}

func (r *run) lock(ctx context.Context, name string, chosen map[string]any, work func(context.Context) error) error {
	seconds := func(field string) time.Duration { return time.Duration(chosen[field].(float64) * float64(time.Second)) }
	opts := []accede.LockOption{
		accede.WithWait(seconds("wait")), accede.WithTerm(seconds("term")), accede.WithPermits(uint32(chosen["permits"].(float64))),
	}
	if chosen["shared"] == true {
		opts = append(opts, accede.WithShared())
	}
	return accede.Lock(ctx, name, func(ctx context.Context, token uint64) error {
		r.Notes = append(r.Notes, fmt.Sprint(token))
		return work(ctx)
	}, opts...)
}

// note adds a step's result unless it has failed.
func (r *run) note(result *string, err error) error {
	if err == nil {
		r.Notes = append(r.Notes, *result)
	}
	return err
}
