package gate

import (
	"log/slog"
	"slices"
	"sync"
	"time"
)

const (
	reportPause  = 25 * time.Millisecond
	raiseAfter   = 250 * time.Millisecond
	stretchAfter = 2 * time.Second
	stallAfter   = 2 * time.Second
	maxReported  = 10_000

	// For a pool without a limit. Held sessions need up to 400 ms to report a lock wait.
	firstGrowthAfter = time.Second
	nextGrowthAfter  = 500 * time.Millisecond
)

// Report tells the coordinator who waits for a pool.
type Report struct {
	Pool              string
	Size              int
	Waiting, Admitted []uint64
}

// Advice is the coordinator's answer to a [Report].
type Advice struct {
	Holders     []uint64 // the waiters that hold a lock for which somebody waits
	IsContended bool     // whether an admitted transaction waits for a lock
}

// clocks has the start of the current period for each rule that lets more transactions in.
type clocks struct {
	raise, stretch, stall time.Time
	answer                time.Time // when the last one came
}

func newClocks() clocks {
	now := time.Now()
	return clocks{now, now, now, now}
}

// isDue restarts a clock whose period is over.
func isDue(clock *time.Time, period time.Duration) bool {
	if time.Since(*clock) < period {
		return false
	}
	*clock = time.Now()
	return true
}

var warning sync.Once

// reportWaits runs for as long as anybody waits.
func (g *Gate) reportWaits() {
	since := newClocks()
	for {
		time.Sleep(reportPause)
		report, sender := g.nextReport()
		if sender == nil {
			return
		}
		advice, err := sender.Ask(report)
		if err != nil {
			warning.Do(func() {
				slog.Warn("accede: cannot report the waits for a connection pool, so the holder of a lock may not get "+
					"a connection; check ACCEDE_COORDINATOR and the client's credentials", "pool", g.name, "error", err)
			})
		}
		g.follow(advice, &since)
	}
}

// nextReport returns no sender if nobody waits, and the loop must then end.
func (g *Gate) nextReport() (_ Report, sender *User) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.isReporting = len(g.waiters) > 0; !g.isReporting {
		g.isContended = false
		return Report{}, nil
	}
	var waiting, admitted []uint64
	for _, ticket := range g.waiters {
		waiting = append(waiting, ticket.user.XID)
	}
	for xid, m := range g.members {
		if m.isAdmitted {
			admitted = append(admitted, xid)
		}
	}
	return Report{g.name, g.poolSize, oldest(waiting), oldest(admitted)}, g.waiters[0].user
}

func oldest(xids []uint64) []uint64 {
	slices.Sort(xids)
	xids = slices.Compact(xids)
	return xids[:min(len(xids), maxReported)]
}

func (g *Gate) follow(advice Advice, since *clocks) {
	maxSize, reallyInUse := g.stats()
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, xid := range advice.Holders {
		if m := g.members[xid]; m != nil {
			g.promote(m)
		}
	}
	if g.isContended = advice.IsContended; g.isContended {
		g.resetLimit()
		*since = newClocks()
	}
	if g.hasPassed {
		g.hasPassed, since.stall = false, time.Now()
	}
	looksIdle := g.inUse <= g.base()/2
	// The admitted transactions are in slow calls, perhaps to a service that waits for this one.
	if isDue(&since.raise, raiseAfter) && looksIdle && g.admitted >= g.limit() {
		g.raisedLimit = 2 * g.limit()
	}
	if g.isStretchDue(since, maxSize, reallyInUse) && !looksIdle {
		g.stretches++
	}
	// The admitted transactions may depend on a waiter in a way that the coordinator cannot see.
	if isDue(&since.stall, stallAfter) && len(g.waiters) > 0 {
		first := slices.IndexFunc(g.waiters, func(t *Ticket) bool { return t.member.isAdmitted })
		g.promote(g.waiters[max(0, first)].member)
	}
	since.answer = time.Now()
	g.wake()
}

// isStretchDue takes the pool's [Stats].
func (g *Gate) isStretchDue(since *clocks, maxSize, inUse int) bool {
	if maxSize > 0 {
		if inUse > baseOf(g.poolSize)/2 {
			since.stretch = time.Now()
		}
		// The reservations are unused. This rule is slow, because they cannot be taken back if the
		// transactions later meet at one row.
		return isDue(&since.stretch, stretchAfter)
	}
	if inUse >= g.base()/2 {
		// The clock only pauses, because each wave of waiters opens connections.
		since.stretch = since.stretch.Add(time.Since(since.answer))
		return false
	}
	if g.stretches == 0 {
		return isDue(&since.stretch, firstGrowthAfter)
	}
	return isDue(&since.stretch, nextGrowthAfter)
}

func (g *Gate) promote(m *member) {
	m.isHolder = true
	g.admit(m)
}
