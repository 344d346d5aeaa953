package accede

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"accede/internal/exactjson"
	"accede/internal/scope"
)

// RunSaga calls [Client.RunSaga] on the [DefaultClient], or on the client of the transaction of ctx.
func RunSaga(ctx context.Context, name string, steps []Step, opts ...Option) (Results, error) {
	var client *Client
	if s := scope.From(ctx); s.MustBeJoined() {
		client = clientOf(s)
	}
	client, err := client.orDefault()
	if err != nil {
		return nil, &BeginError{name, err}
	}
	return client.RunSaga(ctx, name, steps, opts...)
}

// RunSaga has the coordinator run the steps in a new transaction, and commit it or cancel them in reverse
// order. That goes on if this process dies or ctx ends; the latter returns an [*OutcomeUnknownError]. Other
// failures are a [*RolledBackError], a [*BeginError], or an [*ActionError] for a plan that is refused.
//
// If ctx belongs to a transaction, the steps join it, and a failure makes it rollback-only. A transaction
// can have one saga. The options are [WithTimeout] and [WithUndoWait].
func (c *Client) RunSaga(ctx context.Context, name string, steps []Step, opts ...Option) (Results, error) {
	chosen := options{timeout: defaultTimeout, undoWait: defaultUndoWait}.with(opts)
	if outer := scope.From(ctx); outer.MustBeJoined() {
		return c.joinSaga(ctx, outer, name, steps, chosen)
	}
	if err := scope.Await(ctx); err != nil {
		return nil, &BeginError{name, err}
	}
	plan, err := planSaga(steps, chosen)
	if err := cmp.Or(err, scope.CheckEnclosing(ctx, scope.Now()), scope.CheckOlderWrites(ctx, scope.Now())); err != nil {
		return nil, &ActionError{name, err}
	}
	s, err := c.begin(ctx, name, chosen.timeout)
	if err != nil {
		return nil, &BeginError{name, err}
	}
	scope.AttemptOf(ctx).Act()
	answer, err := c.startSaga(ctx, s, plan, s.Deadline)
	// An earlier attempt may have started the plan, so only a rollback proves that nothing remains.
	if errors.As(err, &rejection{}) && c.abandon(ctx, XID(s.XID), "its plan was refused").outcome() == RolledBack {
		return nil, &ActionError{name, err}
	}
	switch {
	case err != nil:
		return nil, &OutcomeUnknownError{XID(s.XID), err}
	case answer.outcome() == Active:
		return nil, &OutcomeUnknownError{XID(s.XID), errors.New("its steps are done, but it is not decided yet")}
	case answer.outcome() == RolledBack:
		c.awaitUndo(ctx, answer, chosen.undoWait)
		return nil, answer.rolledBackError()
	}
	return answer.stepResults(), nil
}

func (c *Client) joinSaga(ctx context.Context, s *scope.Scope, name string, steps []Step, chosen options) (_ Results, err error) {
	work, err := s.StartCall(fmt.Sprintf("the saga %q", name), true)
	if err != nil {
		return nil, &ActionError{name, scope.ErrFinished}
	}
	defer func() {
		if err != nil {
			work.Fail("failed: " + oneLine(err.Error()))
		}
		work.End()
	}()
	plan, err := planSaga(steps, chosen)
	if err := cmp.Or(err, scope.CheckEnclosing(ctx, s.Began)); err != nil {
		return nil, &ActionError{name, err}
	}
	deadline := s.Deadline
	if deadline.IsZero() {
		deadline = time.Now().Add(chosen.timeout)
	}
	scope.AttemptOf(ctx).ActIn(s)
	s.NoteWrite()
	plan["commit_when_done"] = false
	answer, err := c.startSaga(ctx, s, plan, deadline)
	switch {
	case err != nil:
		return nil, &ActionError{name, err}
	case answer.outcome() == RolledBack:
		return nil, answer.rolledBackError()
	}
	return answer.stepResults(), nil
}

// planSaga returns the request for a saga of its own, without the XID.
func planSaga(steps []Step, chosen options) (map[string]any, error) {
	if chosen.key.text != nil || chosen.retries != 0 {
		return nil, errors.New("a saga takes neither WithKey nor WithRetries; run it inside a Transaction that does")
	}
	plans := make([]map[string]any, len(steps))
	for i, step := range steps {
		var err error
		if plans[i], err = step.plan(steps[:i]); err != nil {
			return nil, fmt.Errorf("step %q: %w", step.Name(), err)
		}
	}
	return map[string]any{"request": newRequestID(), "steps": plans, "commit_when_done": true}, nil
}

func (c *Client) startSaga(ctx context.Context, s *scope.Scope, request map[string]any, deadline time.Time) (reply, error) {
	request["xid"] = fmt.Sprint(s.XID)
	// A retry waits for the same outcome. The margin lets the rollback at the deadline arrive.
	return c.call(ctx, methodStartSaga, request, max(0, time.Until(deadline))+outcomePatience)
}

func (r reply) stepResults() Results {
	results := Results{}
	for _, step := range r.Results {
		if results[step.Step] = step.Result; len(step.Result) == 0 {
			results[step.Step] = []byte(exactjson.Null)
		}
	}
	return results
}
