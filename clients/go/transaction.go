package accede

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"
	"unicode"

	"accede/internal/openwrites"
)

const (
	defaultTimeout = time.Minute
	maxTimeout     = 24 * time.Hour
	beginPatience  = 5 * time.Second
	// Short, because the transaction rolls back at its timeout anyway.
	rollBackPatience = 5 * time.Second
	maxReasonBytes   = 512

	decisionCommit   = "DECISION_COMMIT"
	decisionRollBack = "DECISION_ROLL_BACK"

	stillOpen = "a local transaction that wrote in it was still open at its end; " +
		"begin and commit it inside the function passed to Transaction"
)

// Option changes how a transaction begins.
type Option func(*options)

type options struct{ timeout time.Duration }

// WithTimeout sets how long the transaction may stay undecided before the coordinator rolls it
// back. The default is one minute.
func WithTimeout(timeout time.Duration) Option {
	return func(o *options) { o.timeout = timeout }
}

var shared struct {
	sync.Mutex
	client *Client
}

// DefaultClient returns the client that [Transaction] uses, which the environment configures.
func DefaultClient() (client *Client, err error) {
	shared.Lock()
	defer shared.Unlock()
	// A failure is not remembered, because a missing token file may still appear.
	if shared.client == nil {
		shared.client, err = NewClient(Config{})
	}
	return shared.client, err
}

// Transaction calls [Client.Transaction] on the [DefaultClient].
func Transaction(ctx context.Context, name string, work func(context.Context) error, opts ...Option) error {
	client, err := DefaultClient()
	if err != nil {
		return &BeginError{name, err}
	}
	return client.Transaction(ctx, name, work, opts...)
}

// Transaction runs work in a global transaction, and returns nil if that committed. Only calls and
// statements that use the context passed to work are part of it.
//
// If work returns an error or panics, or ctx is canceled, the transaction rolls back and the error
// or panic reaches the caller unchanged. Other failures are a [*BeginError], a [*RolledBackError] or
// an [*OutcomeUnknownError].
//
// If ctx already belongs to a transaction, work joins it, and whoever began that transaction ends it.
func (c *Client) Transaction(ctx context.Context, name string, work func(context.Context) error, opts ...Option) error {
	if CurrentXID(ctx) != 0 {
		return work(ctx)
	}
	xid, err := c.begin(ctx, name, opts)
	if err != nil {
		return &BeginError{name, err}
	}
	// The decision must reach the coordinator even if the caller has gone away.
	detached := context.WithoutCancel(ctx)

	// Without recover, so that a panic keeps its stack and runtime.Goexit is covered too.
	reason, succeeded := "the function panicked or its goroutine exited", false
	defer func() {
		if !succeeded {
			c.rollBack(detached, xid, reason)
		}
	}()
	if err = work(WithXID(ctx, xid)); err == nil {
		err = ctx.Err()
	}
	if err != nil {
		reason = fmt.Sprint(err)
		return err
	}
	// The coordinator learns of a branch at its local commit. It would commit without this one.
	if openwrites.Exist(uint64(xid)) {
		reason = stillOpen
		return &RolledBackError{xid, "REQUESTED", reason}
	}
	succeeded = true
	return c.Commit(detached, xid)
}

func (c *Client) begin(ctx context.Context, name string, opts []Option) (XID, error) {
	chosen := options{timeout: defaultTimeout}
	for _, apply := range opts {
		apply(&chosen)
	}
	if chosen.timeout < time.Millisecond || chosen.timeout > maxTimeout {
		return 0, fmt.Errorf("the timeout %v is not between 1ms and 24h", chosen.timeout)
	}
	// A retry may begin a second transaction. The first one then stays empty and times out.
	request := map[string]any{"name": name, "timeout_ms": chosen.timeout.Milliseconds()}
	answer, err := c.call(ctx, "Begin", request, beginPatience)
	return XID(answer.XID), err
}

// Commit requests the commit of a transaction, and returns nil, a [*RolledBackError] or an
// [*OutcomeUnknownError]. It is safe to repeat. Use it to resolve an unknown outcome.
func (c *Client) Commit(ctx context.Context, xid XID) error {
	answer, err := c.call(ctx, "Commit", decisionRequest{XID: uint64(xid)}, c.config.CommitTimeout)
	if err != nil {
		return &OutcomeUnknownError{xid, err}
	}
	if answer.Decision == decisionRollBack {
		return &RolledBackError{xid, answer.Reason.Code, answer.Reason.Detail}
	}
	return nil
}

// rollBack only logs its failures, because the caller gets the error of its own function.
func (c *Client) rollBack(ctx context.Context, xid XID, reason string) {
	answer, err := c.call(ctx, "RollBack", decisionRequest{uint64(xid), oneLine(reason)}, rollBackPatience)
	if err != nil {
		slog.WarnContext(ctx, "accede: cannot confirm the rollback; the transaction rolls back at its timeout",
			"xid", xid, "error", err)
	} else if answer.Decision == decisionCommit {
		slog.ErrorContext(ctx, "accede: cannot roll back, because another client committed the transaction", "xid", xid)
	}
}

type decisionRequest struct {
	XID    uint64 `json:"xid,string"`
	Reason string `json:"reason,omitempty"`
}

// oneLine makes a rollback reason that the coordinator accepts.
func oneLine(text string) string {
	isGap := func(r rune) bool { return unicode.IsSpace(r) || unicode.IsControl(r) }
	line := strings.Join(strings.FieldsFunc(text, isGap), " ")
	return strings.ToValidUTF8(line[:min(len(line), maxReasonBytes)], "")
}
