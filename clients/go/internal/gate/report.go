package gate

import (
	"log/slog"
	"slices"
	"sync"
	"time"
)

const (
	reportPause = 25 * time.Millisecond
	maxReported = 10_000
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

var warning sync.Once

// reportWaits runs for as long as anybody waits.
func (g *Gate) reportWaits() {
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
		isUnlimited := g.limit() == 0
		g.change(func(q *queue) {
			// A database that is slow to accept connections must not get more.
			q.followAdvice(advice, isUnlimited && int(g.opening.Load()) < q.inUse/2)
		})
	}
}

// nextReport returns no sender if nobody waits, and the loop must then end.
func (g *Gate) nextReport() (_ Report, sender *User) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.isReporting = len(g.queue.waiting) > 0; !g.isReporting {
		return Report{}, nil
	}
	var waiting, admitted []uint64
	for _, c := range g.queue.waiting {
		waiting = append(waiting, c.user.XID)
	}
	for xid, t := range g.queue.transactions {
		if t.isAdmitted {
			admitted = append(admitted, xid)
		}
	}
	return Report{g.name, g.queue.poolSize, oldest(waiting), oldest(admitted)}, g.queue.waiting[0].user
}

func oldest(xids []uint64) []uint64 {
	slices.Sort(xids)
	xids = slices.Compact(xids)
	return xids[:min(len(xids), maxReported)]
}
