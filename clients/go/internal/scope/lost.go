package scope

// A caller sends this header if it may have an XID that the call lacks, so that the callee does not take
// the call for an ordinary request.
const (
	LostHeader = "x-accede-context"
	LostValue  = "none"
)

// HasLostXID reports whether the scope is a request that has the [LostHeader] and no XID.
func (s *Scope) HasLostXID() bool { return s != nil && s.IsLost }

// NoteRefusal records that a write was refused for lack of an XID, here or in a called service.
func (s *Scope) NoteRefusal() {
	if s.HasLostXID() {
		s.isRefused.Store(true)
	}
}

// IsRefused reports whether the response must ask the caller for a rollback, because the request has lost
// its XID, and with it a write.
func (s *Scope) IsRefused() bool { return s != nil && s.isRefused.Load() }
