package accede

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"sync/atomic"
	"time"
)

const (
	firstPause       = 20 * time.Millisecond
	longestPause     = time.Second
	shortestAttempt  = time.Second
	longestAttempt   = 10 * time.Second
	maxResponseBytes = 1 << 20
)

// Client begins and ends transactions. It is safe for concurrent use; create one and share it.
type Client struct {
	config    Config
	addresses []string
	current   atomic.Int32 // the index of the address to try first
	transport *http.Transport
}

// NewClient checks the configuration and returns a client. It connects when it is first used.
func NewClient(config Config) (*Client, error) {
	config = config.withDefaults()
	addresses, addressErr := config.addresses()
	_, tokenErr := config.token()
	_, tlsErr := config.tls()
	if err := errors.Join(addressErr, tokenErr, tlsErr); err != nil {
		return nil, err
	}
	// A bare transport ignores HTTP_PROXY and follows no redirect, so the token goes nowhere else.
	transport := &http.Transport{
		MaxIdleConnsPerHost: 64,
		IdleConnTimeout:     time.Minute,
		DialContext:         (&net.Dialer{Timeout: longestAttempt}).DialContext,
		DialTLSContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			current, err := config.tls()
			if err != nil {
				return nil, err
			}
			dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: longestAttempt}, Config: current}
			return dialer.DialContext(ctx, network, address)
		},
	}
	return &Client{config: config, addresses: addresses, transport: transport}, nil
}

// Close closes the client's idle connections.
func (c *Client) Close() {
	c.transport.CloseIdleConnections()
}

// reply has the fields of all responses that this package reads.
type reply struct {
	XID       uint64 `json:"xid,string"`
	Status    string
	Decision  string
	Reason    struct{ Code, Detail string }
	Retryable bool
	Hidden    bool // it has committed, but the rows of a held session are not visible yet
	Refusal   string
	Message   string
}

// refusedError is a response that a retry would not change.
type refusedError struct {
	error
	refusal string
}

var transientRefusals = []string{"OVERLOADED", "LIMIT_REACHED", "NOT_LEADER", "SHUTTING_DOWN", "UNKNOWN_OUTCOME"}

// call sends a request to one address after another until one answers it, refuses it, or patience
// runs out.
func (c *Client) call(ctx context.Context, method string, request any, patience time.Duration) (reply, error) {
	body, err := json.Marshal(request)
	if err != nil {
		return reply{}, err
	}
	count := len(c.addresses)
	end := time.Now().Add(patience)
	// A member that hangs must leave time for the others.
	share := min(max(patience/time.Duration(count), shortestAttempt), longestAttempt)
	at, pause := int(c.current.Load()), firstPause
	for attempt := 1; ; attempt++ {
		answer, err := c.post(ctx, c.addresses[at], method, body, min(share, time.Until(end)))
		if err == nil {
			return answer, nil
		}
		if ctx.Err() != nil {
			return reply{}, ctx.Err()
		}
		if errors.As(err, &refusedError{}) {
			return reply{}, fmt.Errorf("the coordinator at %s: %w", c.addresses[at], err)
		}
		// Not wrapped: the timeout of one attempt must not pass for the caller's own deadline.
		failure := fmt.Errorf("the coordinator at %s: %v", c.addresses[at], err)
		next := (at + 1) % count
		c.current.CompareAndSwap(int32(at), int32(next))
		at = next
		var wait time.Duration
		if attempt%count == 0 {
			wait, pause = pause, min(2*pause, longestPause)
		}
		if time.Until(end) <= wait+firstPause {
			return reply{}, failure
		}
		if err := sleep(ctx, wait); err != nil {
			return reply{}, err
		}
	}
}

func sleep(ctx context.Context, duration time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(duration):
		return nil
	}
}

func (c *Client) post(ctx context.Context, address, method string, body []byte, timeout time.Duration) (reply, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	url := address + "/accede.v1.Transactions/" + method
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return reply{}, err
	}
	request.Header.Set("Content-Type", "application/json")
	token, err := c.config.token()
	if err != nil {
		return reply{}, err
	}
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := c.transport.RoundTrip(request)
	if err != nil {
		return reply{}, err
	}
	defer response.Body.Close()
	content, err := io.ReadAll(io.LimitReader(response.Body, maxResponseBytes))
	if err != nil {
		return reply{}, err
	}
	return readReply(method, response.StatusCode, content)
}

func readReply(method string, status int, content []byte) (reply, error) {
	var answer reply
	unreadable := json.Unmarshal(content, &answer) != nil
	if status == http.StatusOK {
		if unreadable || answer.XID == 0 {
			return reply{}, errors.New("the response names no transaction; check the address")
		}
		if (method == "Commit" || method == "RollBack") && answer.outcome() == Active {
			return reply{}, errors.New("the transaction is not decided yet")
		}
		return answer, nil
	}
	err := fmt.Errorf("HTTP %d %s", status, http.StatusText(status))
	if answer.Message != "" {
		err = fmt.Errorf("%s (HTTP %d)", answer.Message, status)
	}
	transient := slices.Contains(transientRefusals, answer.Refusal) ||
		(answer.Refusal == "" && (status >= 500 || status == http.StatusTooManyRequests))
	if !transient {
		err = refusedError{err, answer.Refusal}
	}
	return reply{}, err
}
