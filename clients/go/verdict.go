package accede

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"accede/internal/scope"
)

const urgentAttempt = 3 * time.Second

var panicFailure = scope.Failure{How: "panicked", IsFault: true}

// concludeSuccess finishes the scope of a request, and returns an error unless it may report success.
func concludeSuccess(s *scope.Scope, streaming bool) error {
	finishRequest(s)
	return incomplete(s, s.Objection(streaming))
}

// concludeFailure finishes the scope of a request that has failed, and returns an error if the transaction must
// roll back. A retrying transport would hide that from the caller, so after a write it tells the coordinator.
// If that does not confirm the rollback, the response must be replaced by one that nobody retries.
func concludeFailure(s *scope.Scope, failure scope.Failure, streaming bool) (mustReplace bool, err error) {
	finishRequest(s)
	// Pending work comes first, because it can still become a write.
	pending := s.Pending(streaming)
	objection := cmp.Or(s.RollBackReason(), pending)
	if pending == "" && (!s.HasWritten() || s.MayBeRepeated()) {
		return false, incomplete(s, objection)
	}
	reason := fmt.Sprintf("%s wrote, and then %s", cmp.Or(s.Name, "a request"), failure.How)
	switch {
	case objection != "":
		reason += ": " + objection
	case failure.IsFault:
		reason += "; call SafeToRepeat if its writes are idempotent"
	default:
		reason += "; check before you write, or call SafeToRepeat if its writes are idempotent"
	}
	if err := clientOf(s).rollBackAtOnce(XID(s.XID), reason); err != nil {
		slog.Error("accede: cannot confirm the rollback of a failed request; check ACCEDE_COORDINATOR",
			"xid", s.Hex(), "reason", reason, "error", err)
		return true, incomplete(s, reason)
	}
	return false, incomplete(s, reason)
}

func finishRequest(s *scope.Scope) {
	s.Finish()
	if s.Permit != nil {
		s.Permit.Await()
	}
}

func incomplete(s *scope.Scope, reason string) error {
	if reason == "" {
		return nil
	}
	return &IncompleteError{XID(s.XID), reason}
}

// rollBackAtOnce tries each member once, because a response is waiting. c is nil for the default client.
func (c *Client) rollBackAtOnce(xid XID, reason string) error {
	c, err := c.orDefault()
	if err != nil {
		return err
	}
	answer, err := c.send(context.Background(), methodRollBack, xidRequest{XID: uint64(xid), Reason: oneLine(reason)},
		retryPolicy{patience: time.Duration(len(c.addresses)) * urgentAttempt, isOneRound: true})
	if answer.outcome() == Committed {
		return errors.New("the transaction has already committed")
	}
	return err
}
