package tests

import (
	"context"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"fmt"
	"math"
	"math/big"
	"net/netip"
	"strings"
	"testing"
	"time"

	"accede"
)

// echoing is an action that returns its input. Its cancel sends what it gets, if there is a channel.
func echoing[T any](canceled chan<- T) accede.Action[T, T] {
	return accede.Action[T, T]{
		Run: func(_ context.Context, _ *accede.Call, input T) (T, error) { return input, nil },
		Cancel: func(_ context.Context, _ *accede.Call, input T, result *T) error {
			if canceled != nil {
				canceled <- input
				canceled <- *result
			}
			return nil
		},
	}
}

func survives[T any](t *testing.T, value T) {
	t.Helper()
	actions, _ := newActions(t)
	canceled := make(chan T, 2)
	action := accede.Define(actions, "echo", echoing(canceled))
	want := string(must(json.Marshal(&value)))
	rollBack(t, func(ctx context.Context) error { return errorOf(action.Call(ctx, value)) })
	await(t, "it is canceled", func() bool { return len(canceled) == 2 })
	for range 2 {
		got := <-canceled
		equal(t, string(must(json.Marshal(&got))), want)
	}
}

func isRefused[T any](t *testing.T, value T, reason string) {
	t.Helper()
	actions, _ := newActions(t)
	action := accede.Define(actions, "echo", accede.Action[T, T]{Cancel: echoing[T](nil).Cancel,
		Run: func(context.Context, *accede.Call, T) (T, error) { panic("it ran") }})
	var err error
	call := func(ctx context.Context) error { return errorOf(action.Call(ctx, value)) }
	rolledBack(t, accede.Transaction(t.Context(), "values", ignoring(call, &err)), `"echo"`)
	contains(t, as[*accede.ActionError](t, err).Error(), reason)
}

type node struct{ Next *node }

type redacted string

func (redacted) MarshalText() ([]byte, error) { return []byte("***"), nil }

type hidden struct {
	ID    string
	cents int
}

// Equal must not hide the loss of cents.
func (h hidden) Equal(other hidden) bool { return h.ID == other.ID }

// streamed has only the methods of encoding/json/v2, which encoding/json calls too.
type streamed struct {
	cents int
	cache string
}

func (s streamed) MarshalJSONTo(to *jsontext.Encoder) error { return jsonv2.MarshalEncode(to, s.cents) }

func (s *streamed) UnmarshalJSONFrom(from *jsontext.Decoder) error {
	return jsonv2.UnmarshalDecode(from, &s.cents)
}

func (s streamed) Equal(other streamed) bool { return s.cents == other.cents }

type appended struct{ text string }

func (a appended) AppendText(to []byte) ([]byte, error) { return append(to, a.text...), nil }

func TestValuesReachAllHandlersUnchanged(t *testing.T) {
	survives(t, struct{}{})
	survives(t, (*int)(nil))
	survives(t, awkward+"\x00")
	survives(t, []byte{0xff, 0})
	survives(t, strings.Repeat("<", 16382))
	survives(t, [2]uint64{math.MaxUint64, 1<<53 + 1})
	survives(t, map[string]any{"a": 0.5, "b": []any{nil, "c"}})
	survives(t, hidden{ID: "a"})
	survives(t, streamed{cents: 7, cache: "0.07"})
	survives(t, struct {
		At    time.Time
		Host  netip.Addr
		Empty []int `json:",omitempty"`
		Raw   json.RawMessage
		Zero  big.Int
	}{At: time.Now(), Host: netip.IPv6Loopback(), Empty: []int{}, Raw: []byte("[ 1 ]")})
}

func TestTheCoordinatorKeepsEveryDigit(t *testing.T) {
	survives(t, new(big.Int).Lsh(big.NewInt(3), 100))
	survives(t, []json.Number{"19.90", "0.12345678901234567890"})
}

func TestValuesThatJSONWouldChangeAreRefused(t *testing.T) {
	cycle, deep := &node{}, &node{}
	cycle.Next = cycle
	for range 200 {
		deep = &node{deep}
	}
	isRefused(t, math.NaN(), "NaN")
	isRefused(t, cycle, "cycle")
	isRefused(t, deep, "levels deep")
	isRefused(t, make(chan int), "unsupported type")
	isRefused(t, []hidden{{"a", 1}}, "value[].cents is left out")
	isRefused(t, struct {
		Token string `json:"-"`
	}{"a"}, "Token is left out")
	isRefused(t, struct {
		time.Time // its MarshalJSON is promoted
		Cents     int
	}{time.Now(), 1}, "Cents comes back different")
	isRefused(t, redacted("a"), "comes back different")
	isRefused(t, "\xff", "not UTF-8")
	isRefused(t, map[string]int{"\xff": 1}, "UTF-8")
	isRefused(t, json.RawMessage("\"\xff\""), "not UTF-8")
	isRefused[any](t, int64(1<<53+1), "would round 9007199254740993")
	isRefused(t, map[string]any{"cents": 7}, "has the type int")
	isRefused[fmt.Stringer](t, time.Second, "cannot be decoded")
	isRefused(t, strings.Repeat("a", 65535), "65537 bytes")
}

func TestUnusableResultCancelsTheAction(t *testing.T) {
	for reason, result := range map[string]string{"16385 bytes": strings.Repeat("a", 16383), "not UTF-8": "\xff"} {
		actions, _ := newActions(t)
		canceled := make(journal, 1)
		action := accede.Define(actions, "odd", accede.Action[int, string]{
			Run:    func(context.Context, *accede.Call, int) (string, error) { return result, nil },
			Cancel: func(ctx context.Context, _ *accede.Call, _ int, _ *string) error { return canceled.note("")(ctx) },
		})
		err := accede.Transaction(t.Context(), "values", func(ctx context.Context) error { return errorOf(action.Call(ctx, 1)) })
		contains(t, as[*accede.ActionError](t, err).Error(), reason)
		await(t, "it is canceled", func() bool { return len(canceled) == 1 })
	}
}
