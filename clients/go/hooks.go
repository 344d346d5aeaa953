package accede

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"accede/internal/hooks"
	"accede/internal/scope"
)

// AfterCommit runs hook once the transaction of ctx has committed, or at once outside a transaction.
// A hook is lost if the process ends first, so use [Publish] for what must not be lost.
//
// If the goroutine has written in the only open local transaction of ctx, the hook is dropped when that or
// its current savepoint rolls back. Outside a global transaction, it then runs at the local commit.
//
// Hooks run in the order of their registration, under [Local], with the values of ctx but without its
// cancellation. Their errors and panics are logged. [Transaction] runs its hooks before it returns.
// In a called service they run in the background, which asks the coordinator for the outcome. So they
// do if the outcome is unknown, or a held session's rows are not visible yet when the commit returns.
//
// It fails if 10,000 hooks are already waiting, and then makes the transaction rollback-only. It also
// fails with the own context of a request or [Job] while that runs a transaction.
func AfterCommit(ctx context.Context, hook func(context.Context) error) error {
	return addHook(ctx, hooks.Commit, hook)
}

// AfterRollback is like [AfterCommit], for a rollback. Outside a transaction, hook never runs.
func AfterRollback(ctx context.Context, hook func(context.Context) error) error {
	return addHook(ctx, hooks.RollBack, hook)
}

// WaitForHooks returns when no hook is waiting or running, or ctx ends. Call it after a server's
// Shutdown, so that the hooks of its last requests are not lost.
func WaitForHooks(ctx context.Context) error {
	for hooks.AreWaiting() {
		if err := sleep(ctx, firstPause); err != nil {
			return err
		}
	}
	return nil
}

func addHook(ctx context.Context, on hooks.Decision, run func(context.Context) error) error {
	s, hook := scope.From(ctx), hooks.Hook{On: on, Context: Local(context.WithoutCancel(ctx)), Run: run}
	if s.IsShadowed() {
		slog.ErrorContext(ctx, "accede: refused a hook", "error", errShadowed)
		return errShadowed
	}
	var isDropped atomic.Bool
	follower := scope.Follower{Drop: func() {
		isDropped.Store(true)
		slog.InfoContext(ctx, "accede: dropped a commit hook, because its local transaction or savepoint rolled back")
	}}
	if !s.HasXID() {
		follower.Hook = &hook
	}
	followsLocal := on == hooks.Commit && scope.FollowLocal(ctx, follower)
	if !s.HasXID() {
		if on == hooks.Commit && !followsLocal {
			hook.Call("")
		}
		return nil
	}
	// It runs after the decision, even if the scope has no end.
	hook.Context = scope.StepOut(hook.Context, scope.Local, s.Enclosing)
	attempt := scope.AttemptOf(ctx)
	hook.IsVoid = func() bool { return on == hooks.Commit && (isDropped.Load() || attempt.HasFailedIn(s)) }
	err := s.Hooks.Add(hook)
	if err != nil {
		s.RollBackOnly(err.Error())
	} else if on == hooks.Commit {
		s.NoteWrite()
	}
	return err
}

func askDecision(client *Client, xid XID) hooks.Answer {
	client, err := client.orDefault()
	if err != nil {
		return hooks.Answer{Err: err}
	}
	// Enough to try each address once. The poller asks again.
	patience := time.Duration(len(client.addresses)) * shortestAttempt
	answer, err := client.getOutcome(context.Background(), xid, patience)
	if isUnknownXID(err) {
		return hooks.Answer{Decision: hooks.Unknown, Err: err}
	}
	return hooks.Answer{
		Decision: answer.forHooks(), IsUndoing: answer.outcome() == RolledBack && answer.Status != statusUndone,
		Err: err, IsRefusal: errors.As(err, &rejection{}),
	}
}

// forHooks withholds a commit until a hook can read its rows.
func (r reply) forHooks() hooks.Decision {
	if r.Hidden {
		return hooks.Undecided
	}
	switch r.outcome() {
	case Committed:
		return hooks.Commit
	case RolledBack:
		return hooks.RollBack
	}
	return hooks.Undecided
}
