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
	"sync/atomic"
	"time"
)

const (
	firstPause       = 20 * time.Millisecond
	longestPause     = time.Second
	shortestAttempt  = time.Second
	longestAttempt   = 10 * time.Second
	maxResponseBytes = 4 << 20 // the results of the longest saga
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

// call sends a request to one address after another until one answers it, refuses it, or patience
// runs out.
func (c *Client) call(ctx context.Context, method string, request any, patience time.Duration) (reply, error) {
	return c.send(ctx, method, request, retryPolicy{patience: patience})
}

type retryPolicy struct {
	patience   time.Duration
	blocks     time.Duration // how long the coordinator may hold each attempt, on top of the patience
	atMostOnce bool          // whether a retry could repeat the request's effect
	isOneRound bool          // whether each address gets only one attempt
}

func (c *Client) send(ctx context.Context, method string, request any, policy retryPolicy) (reply, error) {
	body, err := json.Marshal(request)
	if err != nil {
		return reply{}, err
	}
	count := len(c.addresses)
	end := time.Now().Add(policy.patience)
	// A member that hangs must leave time for the others.
	share := min(max(policy.patience/time.Duration(count), shortestAttempt), longestAttempt)
	at, pause := int(c.current.Load()), firstPause
	var failure error
	for attempt := 1; ; attempt++ {
		answer, err := c.post(ctx, c.addresses[at], method, body, policy.blocks+min(share, time.Until(end)))
		if err == nil {
			return answer, nil
		}
		if ctx.Err() != nil {
			return reply{}, ctx.Err()
		}
		if errors.As(err, &rejection{}) {
			return reply{}, fmt.Errorf("the coordinator at %s: %w", c.addresses[at], err)
		}
		// An attempt that the end has cut short would hide why the earlier ones failed.
		if failure == nil || time.Now().Before(end) {
			// Not wrapped: the timeout of one attempt must not pass for the caller's own deadline.
			failure = fmt.Errorf("the coordinator at %s: %v", c.addresses[at], err)
		}
		next := (at + 1) % count
		c.current.CompareAndSwap(int32(at), int32(next))
		at = next
		if (policy.atMostOnce && !errors.As(err, &ignored{})) || (policy.isOneRound && attempt == count) {
			return reply{}, failure
		}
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
	url := address + "/accede.v1." + method
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return reply{}, err
	}
	request.Header.Set("Content-Type", "application/json")
	// A begin then shares the fsync of the transaction's first request.
	request.Header.Set("Accede-Begin", "early")
	request.Header.Set("Accede-Process", describeProcess())
	token, err := c.config.token()
	if err != nil {
		return reply{}, err
	}
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := c.transport.RoundTrip(request)
	if network, ok := errors.AsType[*net.OpError](err); ok && network.Op == "dial" {
		err = ignored{err}
	}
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
