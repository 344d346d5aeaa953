package scope

// Call is a request of a strict client. It is pending work until it ends.
type Call struct {
	scope *Scope
	name  string
}

// StartCall adds a call to a scope that has an XID. The name must not contain secrets.
func (s *Scope) StartCall(name string) *Call {
	call := &Call{scope: s, name: name}
	s.Enter(call)
	return call
}

// Fail makes the scope rollback-only. Call it before End, so that no check falls between the two.
func (c *Call) Fail(how string) { c.scope.RollBackOnly(c.name + " " + how) }

// End may be called more than once.
func (c *Call) End() { c.scope.Leave(c) }

// Pending implements [Work].
func (c *Call) Pending(*Scope, bool) string {
	return c.name + " was still in flight; wait for each call, and read each stream to its end"
}

// MayHoldLocks implements [Work].
func (c *Call) MayHoldLocks() bool { return false }
