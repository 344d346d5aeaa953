package session

import (
	"slices"
	"strings"

	"accede/internal/hooks"
	"accede/internal/scope"
	"accede/internal/stack"
)

// history is what a local transaction has done, as far as the texts of its statements show.
type history struct {
	firstWrite scope.Tick   // zero if there is none, or it was rolled back
	writer     *scope.Scope // of that write
	goroutine  string       // that made it
	savepoints []namedSavepoint
	followers  []follower
}

type namedSavepoint struct {
	name string
	set  scope.Tick
}

type follower struct {
	scope.Follower
	added scope.Tick
}

// HasOrdinaryWrites implements [scope.LocalTransaction].
func (t *transaction) HasOrdinaryWrites() bool {
	s := t.session
	if !t.isOrdinary || !s.lockAfterChore() {
		return false
	}
	defer s.unlockAfterChore()
	if s.tx != t || s.conn.IsClosed() {
		return false
	}
	if len(s.running) == 0 && !s.isDirect {
		if written, err := s.hasWritten(); err == nil {
			return written
		}
	}
	return t.firstWrite != 0
}

// Follow implements [scope.LocalTransaction].
func (t *transaction) Follow(of *scope.Scope, f scope.Follower) bool {
	s := t.session
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.tx != t || t.firstWrite == 0 || s.status == Failed || s.conn.IsClosed() {
		return false
	}
	// Goroutines share contexts, and another one's rollback must not drop this one's hook.
	if (of != t.writer && (of.HasXID() || t.writer.HasXID())) || t.goroutine != stack.Goroutine() {
		return false
	}
	t.followers = append(t.followers, follower{f, scope.Now()})
	return true
}

// addToHistory returns the hooks that are due because the statement has committed. Call them without the lock.
func (st *Statement) addToHistory(err error) (due []hooks.Hook) {
	s, t := st.session, st.session.tx
	if t == nil || t.locals == nil || st.isPreparing {
		return nil
	}
	if err == nil && t.firstWrite == 0 && !st.hasNoRows && slices.ContainsFunc(st.parts, kind.writes) {
		t.firstWrite, t.writer, t.goroutine = scope.Now(), st.scope, stack.Goroutine()
	}
	if err == nil && slices.Contains(st.parts, savepoint) {
		for words := range s.dialect().statements(st.text) {
			if kindOf(words, s.isMySQL) == savepoint {
				t.followSavepoint(words[0], strings.Trim(words[len(words)-1], "\"`"))
			}
		}
	}
	switch {
	case slices.Contains(st.parts, commit) && (err == nil || (isOutcomeUnknown(err) && s.status != Failed)):
		for _, f := range t.followers {
			if f.Hook != nil {
				due = append(due, *f.Hook)
			}
		}
		t.history = history{}
	case slices.Contains(st.parts, rollBack):
		t.undoSince(0)
	}
	return due
}

func (h *history) followSavepoint(verb, name string) {
	if verb == "savepoint" {
		h.savepoints = append(h.savepoints, namedSavepoint{name, scope.Now()})
		return
	}
	for at, found := range slices.Backward(h.savepoints) {
		if found.name != name {
			continue
		}
		if verb == "release" {
			h.savepoints = h.savepoints[:at]
		} else {
			h.savepoints = h.savepoints[:at+1]
			h.undoSince(found.set)
		}
		return
	}
}

func (h *history) undoSince(tick scope.Tick) {
	if h.firstWrite > tick {
		h.firstWrite = 0
	}
	h.followers = slices.DeleteFunc(h.followers, func(f follower) bool {
		if f.added > tick {
			f.Drop()
		}
		return f.added > tick
	})
}
