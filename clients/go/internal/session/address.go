package session

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"accede/internal/scope"
)

// Address is where connections go. A transaction that fails to reach it must not commit without that
// work, and a proxy that is gone cannot tell the coordinator.
type Address struct {
	isDirect atomic.Bool // whether its latest connection bypassed the proxy
}

var addresses sync.Map // by name

// AddressOf returns the same address for the same name, and a new one if the name is empty.
func AddressOf(name string) *Address {
	if name == "" {
		return new(Address)
	}
	found, _ := addresses.LoadOrStore(name, new(Address))
	return found.(*Address)
}

// NoteFailure records that a connection or a local transaction did not begin.
func (a *Address) NoteFailure(s *scope.Scope, err error) {
	// The application no longer wants work that it has canceled.
	if !a.isDirect.Load() && !errors.Is(err, context.Canceled) && SQLState(err) != Refused {
		s.NoteUnreached(a)
	}
}

// NoteAddress records where the connection leads. If two hooks share the session, each may know another address.
func (s *Session) NoteAddress(address *Address) {
	s.mu.Lock()
	defer s.mu.Unlock()
	address.isDirect.Store(s.isDirect)
	if !slices.Contains(s.addresses, address) {
		s.addresses = append(s.addresses, address)
	}
}

// noteAnswer counts the database's own errors too, because the application sees those in place of a stale connection's.
func (st *Statement) noteAnswer(err error) {
	s := st.session
	if st.kind == rollBack || (err != nil && (SQLState(err) == "" || s.isBrokenBy(err))) {
		return
	}
	for _, address := range s.addresses {
		st.scope.NoteReached(address)
	}
}
