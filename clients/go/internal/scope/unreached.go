package scope

import "slices"

// NoteUnreached records that work could not begin at an address, which is a *session.Address.
func (s *Scope) NoteUnreached(address any) {
	if !s.IsLive() {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.unreached, address) {
		s.unreached = append(s.unreached, address)
	}
}

// NoteReached records that the address has answered a statement, which counts as the repeat of such work.
func (s *Scope) NoteReached(address any) {
	if !s.HasXID() {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unreached = slices.DeleteFunc(s.unreached, func(other any) bool { return other == address })
}

// Unreached returns the addresses at which work has not been repeated.
func (s *Scope) Unreached() []any {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.unreached)
}
