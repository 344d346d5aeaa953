package accede

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"accede/internal/scope"
)

// How long the coordinator may wait for the release of an earlier attempt, or for a transaction's begin.
const releaseWait = 3 * time.Second

// Each release in flight has a slot. A release that finds none is dropped.
var releaseSlots = make(chan struct{}, 256)

// callAttempt is one arrival of a call, which a transport or a gateway may have repeated.
type callAttempt struct {
	XID     uint64 `json:"xid,string"`
	Call    string `json:"call"`
	Target  string `json:"target"`
	Attempt uint64 `json:"attempt,string"`
}

// startCall asks whether the handler of a request may run. If not, the scope is rollback-only.
// A request such as a GET runs at once, and asks when it has written. Call end after the verdict on the response.
func startCall(s *scope.Scope, method, path string) (end func(), mayRun bool) {
	if s.CallID == "" {
		return func() {}, true
	}
	attempt := callAttempt{s.XID, s.CallID, method + " " + path, rand.Uint64() | 1}
	p := &permit{scope: s, start: sync.OnceValue(func() error { return attempt.start(clientOf(s)) })}
	if isSafe(method) {
		s.Permit = p
	} else if err := p.start(); err != nil {
		// An earlier attempt may have written, so the response must not say that a repeat is harmless.
		s.NoteWrite()
		s.RollBackOnly("the handler did not run: " + err.Error())
		return func() {}, false
	}
	return func() {
		if (!isSafe(method) || p.isAsked.Load()) && s.IsRepeatHarmless() {
			attempt.release(clientOf(s))
		}
	}, true
}

// permit implements [scope.Permit], so that a GET which only reads costs no round trip.
type permit struct {
	scope   *scope.Scope
	start   func() error // asks only once
	isAsked atomic.Bool
}

func (p *permit) Ask() {
	if !p.scope.IsSafeToRepeat.Load() && !p.scope.HasEnded() && !p.isAsked.Swap(true) {
		go p.start()
	}
}

func (p *permit) Await() {
	// A write may be only presumed, as after a call without an answer.
	if p.scope.HasWritten() {
		p.Ask()
	}
	if p.isAsked.Load() && p.start() != nil {
		p.scope.Lose(nil, "the request wrote, and may be a repeat: "+p.start().Error()+
			"; use POST, or call SafeToRepeat if its writes are idempotent")
	}
}

// start outlasts a caller that has gone away, because only an attempt that knows of its grant can release it.
func (a callAttempt) start(c *Client) error {
	c, err := c.orDefault()
	if err != nil {
		return err
	}
	answer, err := c.send(context.Background(), methodStartCall, a, retryPolicy{patience: beginPatience, blocks: releaseWait})
	if err != nil {
		return fmt.Errorf("cannot learn whether %s repeats an earlier call: %w", a.Target, err)
	} else if !answer.Granted {
		return errors.New(answer.Reason.Detail)
	}
	return nil
}

// release lets a repeat pass. If that fails, the repeat is refused, which is safe.
func (a callAttempt) release(c *Client) {
	select {
	case releaseSlots <- struct{}{}:
		go func() {
			if c, err := c.orDefault(); err == nil {
				_, _ = c.call(context.Background(), methodReleaseCall, a, releaseWait)
			}
			<-releaseSlots
		}()
	default:
	}
}
