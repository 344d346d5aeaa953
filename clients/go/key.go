package accede

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"uuid"

	"accede/internal/database"
	"accede/internal/exactjson"
	"accede/internal/scope"
	"accede/internal/testenv"
)

const (
	maxIdempotencyKeyBytes = 255
	maxKeyResultBytes      = 64 << 10
)

// WithKey makes [Transaction] take effect once for each key, among those with its name. A duplicate does
// not call the function. It returns nil if the first has committed, and an [*InProgressError] while that
// runs. A rollback frees the key.
//
// Also pass [WithRequest], and [WithResult] if the function produces anything.
func WithKey(key string) Option {
	return func(o *options) { o.key.text = &key }
}

// WithRequest sets what the key of [WithKey] stands for. The same key with a request whose JSON differs
// gets a [*KeyReusedError].
func WithRequest(request any) Option {
	return func(o *options) { o.key.request, o.key.hasRequest = request, true }
}

// WithResult names the variable that the function sets, so that a duplicate under [WithKey] gets the same
// value there. The transaction rolls back unless it comes back unchanged from JSON of at most 64 KiB.
func WithResult[R any](result *R) Option {
	return func(o *options) {
		if o.key.result = nil; result != nil {
			o.key.result = result
			o.key.encodeResult = func() ([]byte, error) { return encode("result", *result, maxKeyResultBytes) }
		}
	}
}

// Database is a hooked pool. The packages accedepgx and accedesql each have a function that returns one.
type Database interface{ database.DB }

// WithDatabase sets where the result of [WithKey] is kept for a week. The default is the process's only
// pool from accedepgx.NewPool or accedesql.Open. Without exactly one, this option or
// [WithoutDatabase] is required.
func WithDatabase(db Database) Option {
	return func(o *options) { o.key.db, o.key.hasNoDB = db, false }
}

// WithoutDatabase leaves the key of [WithKey] to the coordinator, which by default forgets it after ten
// minutes.
func WithoutDatabase() Option {
	return func(o *options) { o.key.db, o.key.hasNoDB = nil, true }
}

type keyOptions struct {
	text         *string
	request      any
	hasRequest   bool
	result       any // a pointer, or nil
	encodeResult func() ([]byte, error)
	db           database.DB
	hasNoDB      bool
}

// key is the idempotency key of one request.
type key struct {
	keyOptions
	name    string
	id      string
	content uint64
}

// resolve returns nil if there is no key.
func (o keyOptions) resolve(name string) (*key, error) {
	if o.text == nil {
		return nil, nil
	}
	if *o.text == "" {
		return nil, errors.New("the key is empty; pass the request's id, or leave out WithKey")
	}
	if err := checkSize("key", len(*o.text), maxIdempotencyKeyBytes, "use an id or a hash"); err != nil {
		return nil, err
	}
	if !o.hasRequest {
		return nil, fmt.Errorf("the key of %q has no request, so a different request with the same key would pass "+
			"for a duplicate; pass WithRequest", name)
	}
	request, err := exactjson.Export(o.request)
	if err == nil {
		request, err = exactjson.SortKeys(request)
	}
	if err != nil {
		return nil, fmt.Errorf("the request does not survive JSON: %w", err)
	}
	if o.db == nil && !o.hasNoDB {
		if o.db, err = database.Default(); err != nil {
			return nil, err
		}
	}
	id := "accede-key\x00" + name + "\x00" + *o.text
	if env := testenv.Current.Load(); env != nil {
		// The test database still has the results of earlier runs, whose tests used the same keys.
		id = env.KeySalt + id
	}
	digest, content := sha256.Sum256([]byte(id)), sha256.Sum256(request)
	return &key{o, name, uuid.UUID(digest[:]).String(), binary.BigEndian.Uint64(content[:])}, nil
}

// join runs work in the transaction of ctx. That may have a key of its own, so only the database has this one.
func (o keyOptions) join(ctx context.Context, name string, work func(context.Context) error) error {
	k, err := o.resolve(name)
	switch {
	case err != nil:
		return &BeginError{name, err}
	case k == nil:
		return work(ctx)
	case k.db == nil:
		return &BeginError{name, errors.New("it joins another transaction, so its key needs a database; pass WithDatabase")}
	}
	// Work that is pending here may be that of the outer function, whose own end checks it.
	_, err = k.once(ctx, work, func() string { return "" })
	return err
}

// claim reports whether the transaction of ctx now holds the key. If not, the error is the caller's answer.
func (k *key) claim(ctx context.Context, c *Client) (isFresh bool, err error) {
	request := map[string]string{"xid": fmt.Sprint(uint64(CurrentXID(ctx))), "key": k.id, "content": fmt.Sprint(k.content)}
	answer, err := c.call(ctx, methodClaimKey, request, beginPatience)
	switch answer.State {
	case "FRESH":
		return true, nil
	case "RUNNING":
		return false, &InProgressError{k.name, *k.text}
	case "OTHER_CONTENT":
		return false, &KeyReusedError{k.name, *k.text}
	case "DONE":
		// Client.Commit, which resolves an unknown outcome, has no result to give the coordinator.
		if len(answer.Result) == 0 && k.result != nil {
			if answer.Result, err = k.recall(ctx); err != nil {
				return false, err
			}
		}
		return false, k.deliver(answer.Result)
	}
	return false, &BeginError{k.name, cmp.Or(err, fmt.Errorf("the key has the unknown state %q; upgrade this package", answer.State))}
}

// once runs work unless the database has its result, and returns the result's JSON.
func (k *key) once(ctx context.Context, work func(context.Context) error, objection func() string) (result []byte, err error) {
	if result, err = k.recall(ctx); err != nil {
		return nil, err
	} else if result != nil {
		return result, k.deliver(result)
	}
	if err := work(ctx); err != nil {
		return nil, err
	}
	s := scope.From(ctx)
	if reason := objection(); reason != "" {
		// Final, because pending work that ends in time would let the transaction commit without the row.
		s.RollBackOnly(reason)
	}
	if s.IsRollBackOnly() || ctx.Err() != nil {
		return nil, ctx.Err()
	}
	result = []byte(exactjson.Null)
	if k.result != nil {
		if result, err = k.encodeResult(); err != nil {
			return nil, &RolledBackError{XID: XID(s.XID), Reason: "REQUESTED", Detail: err.Error()}
		}
	}
	return result, k.remember(ctx, result)
}

// deliver gives an earlier transaction's result to a duplicate.
func (k *key) deliver(result []byte) error {
	if k.result == nil {
		return nil
	}
	err := errors.New("it was committed without one, after an unknown outcome")
	if len(result) > 0 {
		err = exactjson.Decode(result, k.result)
	}
	if err != nil {
		return fmt.Errorf("transaction %q with the key %q has committed, so do not repeat it, but its result "+
			"is unusable: %w", k.name, *k.text, err)
	}
	return nil
}
