package accede

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"
	"unicode"
)

const (
	// Short, because the transaction rolls back at its timeout anyway.
	rollBackPatience = 5 * time.Second
	maxReasonBytes   = 512

	statusUndone     = "STATUS_ROLLED_BACK"
	firstUndoPause   = 2 * time.Millisecond
	longestUndoPause = 200 * time.Millisecond
)

type xidRequest struct {
	XID    uint64 `json:"xid,string"`
	Reason string `json:"reason,omitempty"`
	Result []byte `json:"result,omitempty"`
}

// Commit requests the commit of a transaction, and returns nil, a [*RolledBackError] or an
// [*OutcomeUnknownError]. It is safe to repeat. Use it to resolve an unknown outcome.
func (c *Client) Commit(ctx context.Context, xid XID) error {
	_, err := c.commit(ctx, xid, nil)
	return err
}

// commit takes the result of a transaction that has an idempotency key, or else nil.
func (c *Client) commit(ctx context.Context, xid XID, result []byte) (reply, error) {
	method := methodCommit
	if result != nil {
		method = methodCommitKey
	}
	answer, err := c.call(ctx, method, xidRequest{XID: uint64(xid), Result: result}, c.config.CommitTimeout)
	if err != nil {
		return answer, &OutcomeUnknownError{xid, err}
	}
	if answer.outcome() == RolledBack {
		return answer, answer.rolledBackError()
	}
	return answer, nil
}

// RollBack requests the rollback of a transaction, and returns its outcome, which is [Committed] if
// the request came too late. It is safe to repeat. Pass [WithUndoWait] to wait for the undo.
func (c *Client) RollBack(ctx context.Context, xid XID, reason string, opts ...Option) (Outcome, error) {
	answer, err := c.rollBack(ctx, xid, reason)
	if err != nil {
		return Active, fmt.Errorf("cannot roll back transaction %s: %w", xid, err)
	}
	if answer.outcome() == RolledBack {
		c.awaitUndo(ctx, answer, options{}.with(opts).undoWait)
	}
	return answer.outcome(), nil
}

func (c *Client) rollBack(ctx context.Context, xid XID, reason string) (reply, error) {
	return c.call(ctx, methodRollBack, xidRequest{XID: uint64(xid), Reason: oneLine(reason)}, rollBackPatience)
}

// abandon rolls back even if ctx has ended. It only logs its failures, because the caller gets the
// error of its own function.
func (c *Client) abandon(ctx context.Context, xid XID, reason string) reply {
	answer, err := c.rollBack(context.WithoutCancel(ctx), xid, reason)
	if err != nil {
		slog.WarnContext(ctx, "accede: cannot confirm the rollback; the transaction rolls back at its timeout",
			"xid", xid, "error", err)
	} else if answer.outcome() == Committed {
		slog.ErrorContext(ctx, "accede: cannot roll back, because another client committed the transaction", "xid", xid)
	}
	return answer
}

// awaitUndo waits until a rollback has restored its rows, the time is up, or ctx ends. It
// reports whether they are restored.
func (c *Client) awaitUndo(ctx context.Context, answer reply, wait time.Duration) bool {
	if wait <= 0 {
		return answer.Status == statusUndone
	}
	xid := XID(answer.XID)
	limited, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	for pause := firstUndoPause; answer.Status != statusUndone; pause = min(2*pause, longestUndoPause) {
		if answer.Status == "STATUS_STUCK" {
			slog.WarnContext(ctx, "accede: the rollback is stuck; run `accede tx why`", "xid", xid)
			return false
		}
		err := sleep(limited, pause)
		if err == nil {
			answer, err = c.getOutcome(limited, xid, wait)
		}
		if err != nil {
			if ctx.Err() == nil {
				slog.WarnContext(ctx, "accede: stopped waiting for the undo, which goes on", "xid", xid, "error", err)
			}
			return false
		}
	}
	return true
}

// oneLine makes a rollback reason that the coordinator accepts.
func oneLine(text string) string {
	isGap := func(r rune) bool { return unicode.IsSpace(r) || unicode.IsControl(r) }
	line := strings.Join(strings.FieldsFunc(text, isGap), " ")
	return strings.ToValidUTF8(line[:min(len(line), maxReasonBytes)], "")
}
