package accede

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"

	"accede/internal/exactjson"
	"accede/internal/scope"
)

const maxCallbackBytes = 2 << 20

var callbackID = regexp.MustCompile(`^[0-9a-f]{16}-[0-9]+-[a-z]+$`)

func isCallback(headers http.Header) bool {
	return hasActions.Load() && callbackID.MatchString(headerValue(headers, "webhook-id"))
}

// callback is the body of the coordinator's request.
type callback struct {
	XID       XID
	Branch    uint32
	Step      string
	Direction direction
	Input     json.RawMessage
	Results   Results
	Result    json.RawMessage // nil if it is unknown
}

// servedAction is a [Defined] of any types. It returns a result only for a saga step.
type servedAction interface {
	serve(ctx context.Context, c callback) ([]byte, error)
}

// statusError is a response that no handler of the application has caused.
type statusError struct {
	status int
	reason string
}

func (e statusError) Error() string { return e.reason }

// ServeHTTP verifies a callback and runs its handler. Mount it at the URL of [NewActions] and all paths
// below it, outside any middleware that asks for a login or reads the body.
func (a *Actions) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var result []byte
	c, err := a.readCallback(r)
	if err == nil {
		err = recovering(func() (err error) {
			result, err = a.dispatch(r.Context(), c)
			return err
		})
	}
	var own statusError
	switch {
	case errors.As(err, &own):
		if own.status == http.StatusMethodNotAllowed {
			w.Header().Set("Allow", http.MethodPost)
		}
		http.Error(w, own.reason, own.status)
	case errors.As(err, new(*RefusedError)):
		http.Error(w, err.Error(), http.StatusGone)
	case err != nil:
		slog.ErrorContext(r.Context(), "accede: a callback failed",
			"xid", c.XID, "action", c.Step, "direction", c.Direction, "error", err)
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	case result != nil:
		w.Header().Set("Content-Type", "application/json")
		w.Write(result)
	default:
		// Tells this success from that of a catch-all route.
		w.Header().Set("Accede-Handled", "true")
		w.WriteHeader(http.StatusNoContent)
	}
}

func (a *Actions) readCallback(r *http.Request) (c callback, err error) {
	if r.Method != http.MethodPost {
		return c, statusError{http.StatusMethodNotAllowed, "this URL takes only the coordinator's POST requests"}
	}
	body, err := io.ReadAll(io.LimitReader(r.Body, maxCallbackBytes+1))
	switch {
	case len(body) > maxCallbackBytes:
		return c, statusError{http.StatusRequestEntityTooLarge, "the body is larger than a callback can be"}
	case err != nil:
		return c, statusError{http.StatusServiceUnavailable, "cannot read the body: " + err.Error()}
	case int64(len(body)) < r.ContentLength:
		return c, errors.New("the body was already read, but the signature covers the raw bytes; " +
			"mount the actions outside the middleware that reads it")
	}
	_, verifier := a.endpoint()
	id, err := verifier.Verify(r.Header, body)
	switch {
	case err != nil:
		return c, statusError{http.StatusUnauthorized, err.Error()}
	case !callbackID.MatchString(id):
		return c, statusError{http.StatusUnauthorized, id + " is not the callback of an action; give messages their own URL"}
	case !a.seen.isNew(id, headerValue(r.Header, "webhook-timestamp"), body):
		return c, statusError{http.StatusUnauthorized, "the request is a replay of one that this process has received"}
	}
	if err := json.Unmarshal(body, &c); err != nil || c.XID == 0 || c.Branch == 0 || c.Step == "" {
		return c, statusError{http.StatusBadRequest, "the body is not a JSON object with xid, branch, step and direction"}
	}
	if id != fmt.Sprintf("%s-%d-%s", c.XID, c.Branch, c.Direction) {
		return c, statusError{http.StatusUnauthorized, "the header webhook-id names another call than the body"}
	}
	if !slices.Contains([]direction{directionRun, directionConfirm, directionCancel}, c.Direction) {
		return c, statusError{http.StatusBadRequest, fmt.Sprintf("the direction %.40q is unknown; upgrade this package", c.Direction)}
	}
	return c, nil
}

func (a *Actions) dispatch(ctx context.Context, c callback) ([]byte, error) {
	name, _, _ := strings.Cut(c.Step, "#")
	found, ok := a.defined.Load(name)
	if !ok {
		return nil, a.notFound(fmt.Sprintf("this service has no action %.100q", name))
	}
	var undecided *scope.Scope
	if c.Direction == directionRun {
		// A saga's step arrives outside the transaction that waits for it.
		undecided = &scope.Scope{Kind: scope.Named, XID: uint64(c.XID)}
	}
	return found.(servedAction).serve(scope.StepOut(ctx, scope.Local, undecided), c)
}

func (a *Actions) notFound(problem string) error {
	var names []string
	for name := range a.defined.Range {
		names = append(names, name.(string))
	}
	slices.Sort(names)
	return statusError{http.StatusNotFound, fmt.Sprintf("%s; deploy a version that defines it. Its actions are %q", problem, names)}
}

func (d *Defined[I, R]) serve(ctx context.Context, c callback) ([]byte, error) {
	if c.Direction == directionConfirm && d.handlers.Confirm == nil {
		return nil, d.actions.notFound(fmt.Sprintf("the action %q has no Confirm in this service", d.name))
	}
	if c.Direction == directionRun {
		if err := d.admitStep(ctx, c.XID); err != nil {
			return nil, err
		}
	}
	var input I
	if err := exactjson.Decode(c.Input, &input); err != nil {
		return nil, fmt.Errorf("the input does not fit the action %q: %w", d.name, err)
	}
	var known *R
	if c.Result != nil || c.Direction == directionConfirm {
		known = new(R)
		if err := exactjson.Decode(c.Result, known); err != nil {
			return nil, fmt.Errorf("the result does not fit the action %q: %w", d.name, err)
		}
	}
	call := d.newCall(c.XID, c.Branch, c.Direction)
	call.Results = c.Results
	switch c.Direction {
	case directionConfirm:
		return nil, d.handlers.Confirm(ctx, call, input, *known)
	case directionCancel:
		return nil, d.handlers.Cancel(ctx, call, input, known)
	}
	var result R
	err := recovering(func() (err error) {
		result, err = d.handlers.Run(ctx, call, input)
		return err
	})
	if err != nil {
		if !errors.As(err, new(*RefusedError)) {
			d.cancelIfOvertaken(ctx, c, nil)
		}
		return nil, err
	}
	d.cancelIfOvertaken(ctx, c, &result)
	return encode("result", result, maxActionResultBytes)
}

// cancelIfOvertaken undoes a step that may have outlasted its attempt, and so have ended after its cancel.
func (d *Defined[I, R]) cancelIfOvertaken(ctx context.Context, c callback, known *R) {
	// The coordinator has hung up on such a step.
	ctx = context.WithoutCancel(ctx)
	call := d.newCall(c.XID, c.Branch, directionCancel)
	call.Results = c.Results
	var outcome Outcome
	client, err := d.actions.Client.orDefault()
	if err == nil {
		outcome, err = client.Outcome(ctx, c.XID)
	}
	if outcome == RolledBack {
		err = d.cancel(ctx, call, c.Input, known)
	}
	if err != nil {
		slog.ErrorContext(ctx, "accede: a saga step may have taken effect after its cancel; if the transaction "+
			"rolled back, undo it by hand", "xid", c.XID, "action", c.Step, "branch", c.Branch, "error", err)
	}
}

var errStepConfirms = errors.New("an action with a Confirm cannot be a step, because a saga confirms nothing; " +
	"call it inside a transaction")

// admitStep keeps a request that was delayed, or replayed to another instance, from running after its cancel.
func (d *Defined[I, R]) admitStep(ctx context.Context, xid XID) error {
	if d.handlers.Confirm != nil {
		return &RefusedError{errStepConfirms.Error()}
	}
	client, err := d.actions.Client.orDefault()
	if err != nil {
		return err
	}
	answer, err := client.getOutcome(ctx, xid, outcomePatience)
	if isUnknownXID(err) || (err == nil && answer.outcome() != Active) {
		return &RefusedError{fmt.Sprintf("transaction %s is not active at this service's coordinator", xid)}
	}
	if err != nil {
		return fmt.Errorf("cannot ask whether the transaction is active; check ACCEDE_COORDINATOR: %w", err)
	}
	return nil
}

// recovering turns a panic into an error, and logs its stack.
func recovering(handle func() error) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			slog.Error("accede: a handler panicked", "panic", cause, "stack", string(debug.Stack()))
			err = fmt.Errorf("the handler panicked: %v", cause)
		}
	}()
	return handle()
}
