package scope

import (
	"context"
	"slices"

	"accede/internal/gate"
)

// PoolUserOf returns nil unless a checkout with ctx must pass the pool gate.
func PoolUserOf(ctx context.Context) *gate.User {
	if s := From(ctx); s.IsLive() {
		return s.PoolUser
	}
	return nil
}

// YieldPools gives back the connections that the scope of ctx has reserved, for the time of a call that
// may be slow. The result waits until the scope has them again.
func YieldPools(ctx context.Context) (resume func()) {
	s := From(ctx)
	if !s.IsLive() || s.hasConnection() {
		return func() {}
	}
	s.PoolUser.Unreserve()
	return func() {
		// The call has happened, so its result must reach the caller even if the time is up.
		_ = s.PoolUser.Reserve(ctx)
	}
}

func (s *Scope) hasConnection() bool {
	return slices.ContainsFunc(s.entered(), func(w Work) bool {
		_, isCall := w.(*Call)
		return !isCall
	})
}
