package scope

import (
	"context"
	"sync/atomic"
)

// Attempt is one run of the function passed to Retry.
type Attempt struct {
	Began Tick
	// Enclosed is set when a statement fails in a local transaction that is older than the attempt,
	// and that another attempt would therefore not restart.
	Enclosed atomic.Bool
}

type attemptKey struct{}

// NewAttempt returns an attempt, and the context to run it with.
func NewAttempt(ctx context.Context) (context.Context, *Attempt) {
	attempt := &Attempt{Began: Now()}
	return context.WithValue(ctx, attemptKey{}, attempt), attempt
}

// AttemptOf returns the innermost attempt of ctx, or nil.
func AttemptOf(ctx context.Context) *Attempt {
	attempt, _ := ctx.Value(attemptKey{}).(*Attempt)
	return attempt
}
