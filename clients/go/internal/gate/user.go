package gate

import (
	"slices"
	"sync"
	"time"
)

// User is one scope of a transaction, as the gates see it.
type User struct {
	XID      uint64
	Deadline time.Time // zero if unknown
	Ask      func(Report) (Advice, error)
	// An endless user is never closed, so it stays admitted only while it has a connection.
	IsEndless bool
	IsCalled  bool // whether the scope is a request from another service

	mu       sync.Mutex // taken after that of a gate
	isClosed bool
	visited  []*Gate
}

// visit reports whether the user is still open. If so, Close will tell the gate.
func (u *User) visit(g *Gate) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if !u.isClosed && !slices.Contains(u.visited, g) {
		u.visited = append(u.visited, g)
	}
	return !u.isClosed
}

// Close frees the user's places at all gates. It may be called more than once.
func (u *User) Close() {
	u.mu.Lock()
	visited := u.visited
	u.isClosed, u.visited = true, nil
	u.mu.Unlock()
	for _, g := range visited {
		g.change(func(q *queue) { q.end(u) })
	}
}
