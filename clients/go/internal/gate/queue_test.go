package gate

import (
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// replay plays the events of one pool.
type replay struct {
	queue          *queue
	now            time.Time
	users          map[uint64]*User
	waiting, inUse []*checkout
}

func numbers(text string) (all []uint64) {
	for _, match := range regexp.MustCompile(`(\d+)(?:-(\d+))?`).FindAllStringSubmatch(text, -1) {
		first, _ := strconv.ParseUint(match[1], 10, 64)
		last, _ := strconv.ParseUint(match[2], 10, 64)
		for number := first; number <= max(first, last); number++ {
			all = append(all, number)
		}
	}
	return all
}

// play returns the transactions that pass.
func (r *replay) play(verb string, arguments []uint64) (passed []uint64) {
	switch verb {
	case "pause":
		r.now = r.now.Add(time.Duration(arguments[0]) * time.Millisecond)
	case "calm":
		for range arguments[0] {
			r.answer(Advice{})
		}
	case "contended":
		r.answer(Advice{Holders: arguments, IsContended: true})
	default:
		for _, xid := range arguments {
			r.change(verb, xid)
		}
	}
	r.waiting = slices.DeleteFunc(r.waiting, func(c *checkout) bool {
		if c.hasPassed {
			passed, r.inUse = append(passed, c.user.XID), append(r.inUse, c)
		}
		return c.hasPassed
	})
	slices.Sort(passed)
	return passed
}

func (r *replay) answer(advice Advice) {
	r.now = r.now.Add(reportPause)
	r.queue.followAdvice(advice, false)
	r.queue.advance()
}

func (r *replay) change(verb string, xid uint64) {
	if r.users[xid] == nil {
		r.users[xid] = &User{XID: xid, IsCalled: verb == "call"}
	}
	switch verb {
	case "enter", "call":
		r.waiting = append(r.waiting, r.queue.add(r.users[xid]))
	case "return":
		at := slices.IndexFunc(r.inUse, func(c *checkout) bool { return c.user.XID == xid })
		r.queue.remove(r.inUse[at])
		r.inUse = slices.Delete(r.inUse, at, at+1)
	case "end":
		r.queue.end(r.users[xid])
	default:
		panic("unknown event " + verb)
	}
	r.queue.advance()
}

func TestQueueFollowsTheSharedEvents(t *testing.T) {
	text, err := os.ReadFile("../../../testing/gate-events.txt")
	cases := regexp.MustCompile(`(?m)^pool (\d+): (.*)\n((?:.+\n)+)`).FindAllStringSubmatch(string(text), -1)
	if len(cases) == 0 {
		t.Fatal("found no events:", err)
	}
	for _, match := range cases {
		t.Run(match[2], func(t *testing.T) {
			r := &replay{users: map[uint64]*User{}}
			r.queue = newQueue(func() time.Time { return r.now })
			r.queue.poolSize = int(numbers(match[1])[0])
			for line := range strings.Lines(match[3]) {
				event, expected, _ := strings.Cut(line, "=>")
				if passed := r.play(strings.Fields(event)[0], numbers(event)); !slices.Equal(passed, numbers(expected)) {
					t.Fatalf("%s: got %v", strings.TrimSpace(line), passed)
				}
			}
		})
	}
}
