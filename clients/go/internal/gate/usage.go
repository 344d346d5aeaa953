package gate

// isRarelyUsed reports whether reservations pass without waiting, so that a small pool does not hold up
// the transactions that never use it. They still count, in case a rush begins.
func (g *Gate) isRarelyUsed() bool { return g.misses >= g.missLimit() }

// missLimit grows with the pool, so that mixed traffic does not open the gate of a main pool by chance.
func (g *Gate) missLimit() int { return 2*baseOf(g.poolSize) + 2 }

// countMiss takes a member that leaves. During lock waits it proves nothing, because the pool's users are stuck.
func (g *Gate) countMiss(m *member) {
	if m.hasReserved && !m.hasUsed && !g.isContended {
		g.misses = min(g.misses+1, 2*g.missLimit())
	}
}

func (t *Ticket) markReserved() {
	if t == nil {
		return
	}
	t.gate.mu.Lock()
	defer t.gate.mu.Unlock()
	t.member.hasReserved = true
}

// NoteUse records a checkout. After a long disuse, it takes two transactions to make reservations wait
// again. Both g and user may be nil.
func (g *SQL) NoteUse(user *User) {
	if g == nil || user == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if m := g.members[user.XID]; m != nil && !m.hasUsed {
		m.hasUsed = true
		g.misses /= 2
	}
}
