package accede

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"accede/internal/session"
)

const (
	firstRerunPause   = 20 * time.Millisecond
	longestRerunPause = time.Second
)

// WithRetries lets [Transaction] run its function up to this many more times, each time in a new
// transaction with its own timeout, after a conflict in this or a called service has rolled one back.
// The default is zero. Whatever the function does outside the transaction is repeated too.
//
// It does not apply to a joined transaction, after an unconfirmed rollback or commit, while a local
// transaction that the function has used is still open, or unless the undo ends within [WithUndoWait].
func WithRetries(retries int) Option {
	return func(o *options) { o.retries = retries }
}

// ending is what became of one run of a transaction's function.
type ending struct {
	answer   reply // zero if the coordinator did not confirm a decision
	isUndone bool  // it has rolled back, and has left neither rows nor an open local transaction
}

// rerun calls run until it ends in a way that another run would not improve.
func rerun(ctx context.Context, retries int, run func(*ending) error) error {
	for limit := firstRerunPause; ; limit = min(2*limit, longestRerunPause) {
		var end ending
		err := run(&end)
		if retries <= 0 || !end.invitesRerun(err) || ctx.Err() != nil || sleep(ctx, rand.N(limit)) != nil {
			return err
		}
		retries--
	}
}

func (e ending) invitesRerun(err error) bool {
	// An unknown outcome here is that of another transaction, which the function has run.
	isCertain := e.isUndone && !errors.As(err, new(*OutcomeUnknownError))
	return isCertain && (e.answer.Retryable || session.IsConflict(err))
}
