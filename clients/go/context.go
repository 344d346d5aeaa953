package accede

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"accede/internal/gate"
	"accede/internal/hooks"
	"accede/internal/process"
	"accede/internal/scope"
)

// The scopes of the transactions that this process has begun and not ended, by XID.
var owned sync.Map

// newScope takes nil for the default client.
func newScope(kind scope.Kind, xid XID, deadline time.Time, client *Client) *scope.Scope {
	process.NoteXID()
	ask := func() hooks.Answer { return askDecision(client, xid) }
	list := &hooks.List{XID: xid.String(), Deadline: deadline, Ask: ask}
	user := &gate.User{
		XID: uint64(xid), Deadline: deadline, Ask: client.reportPool,
		IsEndless: kind == scope.Named, IsCalled: kind == scope.Request,
	}
	return &scope.Scope{
		Kind: kind, XID: uint64(xid), Began: scope.Now(), Deadline: deadline, Hooks: list, PoolUser: user, Client: client,
	}
}

// clientOf returns nil if the scope uses the default client.
func clientOf(s *scope.Scope) *Client {
	client, _ := s.Client.(*Client)
	return client
}

// CurrentXID returns the XID of the transaction that ctx belongs to, or zero if there is none.
func CurrentXID(ctx context.Context) XID {
	if s := scope.From(ctx); s != nil {
		return XID(s.XID)
	}
	return 0
}

// WithXID returns a context that belongs to the given transaction, such as one named in a message.
// Nothing checks that its work is complete; [Middleware.Serve] does.
func WithXID(ctx context.Context, xid XID) context.Context {
	if xid == 0 {
		return Suspend(ctx)
	}
	if CurrentXID(ctx) == xid && scope.From(ctx).MustBeJoined() {
		return ctx
	}
	if s, ok := owned.Load(uint64(xid)); ok {
		return scope.With(ctx, s.(*scope.Scope))
	}
	s := newScope(scope.Named, xid, time.Time{}, nil)
	s.Hooks.Watch()
	return scope.With(ctx, s)
}

// Suspend returns a context that belongs to no transaction. It keeps the deadline and values of ctx.
// Once the process has had an XID, the proxy refuses its writes, unlike those under [Local].
func Suspend(ctx context.Context) context.Context {
	return scope.StepOut(ctx, scope.Suspended, scope.From(ctx))
}

// Local returns a context for writes that belong to no global transaction, even inside one. Their commit
// waits for undecided rows, and fails with SQLSTATE 40001 if such a row is rolled back; see [Retry].
// Calls to other services carry no XID.
func Local(ctx context.Context) context.Context {
	return scope.StepOut(ctx, scope.Local, scope.From(ctx))
}

// Job marks one run of a scheduled job, a queue's worker or a script. If ctx comes from neither a transaction,
// a request nor another mark, the result writes as under [Local]. Otherwise it is ctx, so a job that is called
// inside a transaction joins it.
//
// While a [Transaction] that began with the result runs, the result counts as a context that has lost the XID.
// So do not share it between runs. A process that has never had an XID needs no mark.
func Job(ctx context.Context) context.Context {
	if scope.From(ctx) != nil {
		return ctx
	}
	return scope.With(ctx, &scope.Scope{Kind: scope.Job})
}

// RollBackOnly makes the transaction of ctx roll back, even if its function succeeds. [Transaction]
// then returns a [*RolledBackError] with the first reason, and a called service responds with 424.
// Outside a transaction, it returns [ErrNoTransaction].
func RollBackOnly(ctx context.Context, reason string) error {
	s := scope.From(ctx)
	if !s.HasXID() {
		return fmt.Errorf("cannot request a rollback: %w", ErrNoTransaction)
	}
	s.RollBackOnly(cmp.Or(reason, "RollBackOnly was called"))
	return nil
}

// SafeToRepeat declares that the writes of the request of ctx are idempotent. If its handler then fails after
// a write, the transaction does not roll back, so the caller can repeat the request. Pending work and
// [RollBackOnly] still count. Outside a request under an XID, it does nothing.
func SafeToRepeat(ctx context.Context) {
	if s := scope.From(ctx).Transaction(); s.Is(scope.Request) {
		s.IsSafeToRepeat.Store(true)
	}
}
