package scope

import (
	"fmt"
	"time"
)

// A goroutine may report that it is done from inside its inner transaction, just before that ends.
const innerGrace = 500 * time.Millisecond

type inner struct {
	name  string
	ended chan struct{}
}

// StartInner makes a transaction that has joined the scope pending work, until the result is called.
func (s *Scope) StartInner(name string) (end func()) {
	work := inner{name, make(chan struct{})}
	s.Enter(work)
	return func() {
		s.Leave(work)
		close(work.ended)
	}
}

// Pending implements [Work]. A streaming response may come from inside the transaction.
func (i inner) Pending(_ *Scope, streaming bool) string {
	if streaming {
		return ""
	}
	select {
	case <-i.ended:
		return ""
	case <-time.After(innerGrace):
		return fmt.Sprintf("the inner transaction %q was still running; wait for its goroutine", i.name)
	}
}

// MayHoldLocks implements [Work].
func (inner) MayHoldLocks() bool { return false }
