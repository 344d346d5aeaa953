package accede

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"accede/internal/scope"
	"accede/internal/session"
)

const (
	firstRetryPause   = 5 * time.Millisecond
	longestRetryPause = 250 * time.Millisecond
	defaultRetryTime  = 10 * time.Second

	inFailedTransaction = "25P02"
	globallyRolledBack  = "40000"
)

// Retry runs work, and runs it again after an error with SQLSTATE 40001 or 40P01. work must be one
// whole local transaction, or one statement outside any.
//
// It returns the last error at the transaction's deadline, or after ten seconds if there is none. It
// also stops when ctx ends or the transaction is rollback-only. Inside a transaction, it drops the
// [AfterCommit] hooks of each attempt that fails. A conflict in an attempt that has called an action
// or another service, or has committed a write to a global transaction, is not retried, and makes the
// transaction rollback-only. GET, HEAD, OPTIONS and TRACE do not count as such a call.
// On MySQL, a text with several statements is not repeated if one of its writes may have committed.
func Retry(ctx context.Context, work func(context.Context) error) error {
	s, end := scope.From(ctx), time.Now().Add(defaultRetryTime)
	isLive := s.IsLive()
	if isLive && !s.Deadline.IsZero() {
		end = s.Deadline
	}
	var previous error
	for limit := firstRetryPause; ; limit = min(2*limit, longestRetryPause) {
		attemptCtx, attempt := scope.NewAttempt(ctx)
		err := work(attemptCtx)
		attempt.HasFailed.Store(err != nil)
		attempt.HasConflicted.Store(session.IsConflict(err))
		switch {
		case previous != nil && session.SQLState(err) == inFailedTransaction:
			// The statement had no context, or the connection has no hook, so this shows only now.
			return enclosed(previous)
		case previous != nil && session.SQLState(err) == globallyRolledBack:
			// In held mode, the conflict itself has rolled the transaction back.
			return fmt.Errorf("%w (after: %v)", err, previous)
		case !session.IsConflict(err):
			return err
		case attempt.Enclosed.Load():
			return enclosed(err)
		case attempt.IsPartial.Load():
			return fmt.Errorf("%w (not repeated, because the text's earlier statements may have committed; "+
				"put it in a local transaction)", err)
		case attempt.HasActed.Load() || attempt.HasCalledLeniently.Load():
			return abandonRetry(s, fmt.Errorf("%w (not repeated, because its action or its call to another service would "+
				"take effect twice; call that outside Retry)", err))
		case attempt.HasCommitted.Load():
			return abandonRetry(s, fmt.Errorf("%w (not repeated, because a write that it has committed would take effect "+
				"twice; give each local transaction a Retry of its own)", err))
		}
		pause := rand.N(limit)
		if time.Until(end) <= pause || (isLive && s.IsRollBackOnly()) || sleep(ctx, pause) != nil {
			return err
		}
		if s.HasXID() {
			s.Forgive(attempt)
		}
		previous = err
	}
}

// abandonRetry keeps the effects of a failed attempt from committing.
func abandonRetry(s *scope.Scope, err error) error {
	if s.HasXID() {
		s.RollBackOnly(oneLine(err.Error()))
	}
	return err
}

func enclosed(err error) error {
	return fmt.Errorf("%w (not repeated, because its local transaction began outside Retry)", err)
}
