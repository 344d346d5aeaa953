package accede

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"accede/internal/exactjson"
	"accede/internal/scope"
	"accede/internal/session"
)

// Each statement for PostgreSQL and for MySQL. Unlike a plain SELECT, the first waits for the decision on a row
// that may still be undone.
var (
	findAnswer = map[Dialect]string{
		PostgreSQL: "UPDATE accede_answer SET answer = answer WHERE message_id = CAST($1 AS uuid) RETURNING answer",
		MySQL:      "SELECT answer FROM accede_answer WHERE message_id = ? FOR UPDATE",
	}
	insertAnswer = map[Dialect]string{
		PostgreSQL: "INSERT INTO accede_answer (message_id, answer) VALUES (CAST($1 AS uuid), $2)",
		MySQL:      "INSERT INTO accede_answer (message_id, answer) VALUES (?, ?)",
	}
)

// keyRow is the JSON in accede_answer.answer, which outlasts the coordinator's memory of a key.
type keyRow struct {
	Content uint64          `json:"content,string"`
	Result  json.RawMessage `json:"result"`
}

// recall returns the result that the database has for the key, or nil.
func (k *key) recall(ctx context.Context) ([]byte, error) {
	if k.db == nil {
		return nil, nil
	}
	stored, err := k.query(ctx, findAnswer, k.id)
	var row keyRow
	if err == nil && stored != nil {
		err = json.Unmarshal(stored, &row)
	}
	switch {
	case err != nil:
		return nil, &BeginError{k.name, fmt.Errorf("cannot look up its key: %w", explainMissingTable(err))}
	case stored != nil && row.Content != k.content:
		return nil, &KeyReusedError{k.name, *k.text}
	case stored != nil && row.Result == nil:
		// A package for another language may leave it out.
		return []byte(exactjson.Null), nil
	}
	return row.Result, nil
}

// remember writes the result as part of the transaction of ctx.
func (k *key) remember(ctx context.Context, result []byte) error {
	if k.db == nil {
		return nil
	}
	row, err := exactjson.Marshal(keyRow{k.content, result})
	if err == nil {
		_, err = k.query(ctx, insertAnswer, k.id, row)
	}
	if isUniqueViolation(err) {
		return &InProgressError{k.name, *k.text}
	} else if err != nil {
		return fmt.Errorf("cannot store the result of transaction %q: %w", k.name, err)
	}
	// The work of a joined transaction may be in a local one around it, which has yet to commit.
	scope.From(ctx).StoreResult()
	return nil
}

func isUniqueViolation(err error) bool {
	return session.SQLState(err) == "23505" || session.SQLState(err) == "23000"
}

func (k *key) query(ctx context.Context, query map[Dialect]string, args ...any) (value []byte, err error) {
	// This commit is no repeat of the application's work.
	if s := scope.From(ctx); s.HasConflict.Load() {
		defer s.HasConflict.Store(true)
	}
	for _, address := range scope.From(ctx).Unreached() {
		defer scope.From(ctx).NoteUnreached(address)
	}
	// The function may hold the pool's last connection.
	if deadline := scope.From(ctx).Deadline; !deadline.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline)
		defer cancel()
	}
	// Only a connection's hook knows the dialect. It stops a wrong guess before anything is sent.
	isHooked, dialect := false, PostgreSQL
	ctx = session.WithCheck(ctx, func(s *session.Session, _ string) error {
		if isHooked = true; s.IsMySQL() && dialect != MySQL {
			return errNotSent
		}
		return nil
	})
	transact := func(ctx context.Context) error {
		value = nil
		return k.db.Transact(ctx, &value, query[dialect], args...)
	}
	if err = Retry(ctx, transact); errors.Is(err, errNotSent) {
		dialect = MySQL
		err = Retry(ctx, transact)
	}
	// The lookup comes first, and changes nothing.
	if err == nil && !isHooked {
		err = errors.New("the database has no hook, so a result would survive a rollback; open it with accedepgx or accedesql")
	}
	return value, err
}
