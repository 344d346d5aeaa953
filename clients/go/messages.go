package accede

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strings"
	"unicode/utf8"
	"uuid"

	"accede/internal/exactjson"
)

const (
	maxNameBytes   = 128
	maxKeyBytes    = 1024
	maxHeaderBytes = 16 << 10
	maxBodyBytes   = 64 << 10
)

// Dialect is the kind of database behind a transaction, which database/sql does not reveal.
type Dialect int

const (
	PostgreSQL Dialect = iota
	MySQL              // also MariaDB
)

// Tx is a [*sql.Tx], or GORM's tx.Statement.ConnPool. The latter has the same type outside a
// transaction, so a handle that cannot roll back is refused at run time.
type Tx interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
}

// Message is a message to publish.
type Message struct {
	Topic string
	// Messages with the same topic and key are delivered one at a time, in commit order. Those with
	// an empty key are unordered.
	Key     string
	Headers map[string]string
	// A []byte or a string is sent unchanged. Any other value is sent as JSON.
	Body any
}

// Publish adds a message to a local transaction, and returns its id. Inside a global transaction, the
// message is sent only if that commits too, which needs a connection of accedepgx or accedesql.
//
// On MySQL and MariaDB without the proxy, call it after the write to the row that the key stands
// for, or the messages of that key may be reordered.
func Publish(ctx context.Context, tx Tx, dialect Dialect, message Message) (string, error) {
	// Checked first, because a row that cannot be sent blocks the rest of its key.
	headers, body, err := message.encode()
	if err == nil {
		err = checkTx(ctx, tx)
	}
	if err != nil {
		return "", &MessageError{fmt.Errorf("cannot publish: %w", err)}
	}
	values := "(CAST($1 AS uuid), $2, $3, $4, $5)"
	if dialect == MySQL {
		values = "(?, ?, ?, ?, ?)"
	}
	id := uuid.NewV4().String()
	insert := "INSERT INTO accede_outbox (message_id, topic, ordering_key, headers, body) VALUES " + values
	_, err = tx.ExecContext(unlessFinished(ctx), insert, id, message.Topic, orNull(message.Key), orNull(headers), body)
	if err != nil {
		return "", fmt.Errorf("cannot publish to %q: %w", message.Topic, err)
	}
	return id, nil
}

// Record notes a message in the handler's transaction, and reports whether it is new. Outside a
// global transaction, the rest of tx may then write as under [Local]. Inside one, a duplicate waits
// until the transaction that recorded it first is decided.
func Record(ctx context.Context, tx Tx, dialect Dialect, id, subscription string) (bool, error) {
	// MySQL's INSERT IGNORE would truncate a bad value instead of refusing it.
	if !messageID.MatchString(id) {
		return false, &MessageError{errors.New("cannot record the message: its id is not a UUID; pass the ID of a Received")}
	}
	if err := cmp.Or(checkName("subscription name", subscription), checkTx(ctx, tx)); err != nil {
		return false, &MessageError{fmt.Errorf("cannot record message %s: %w", id, err)}
	}
	result, err := insertIntoInbox(ctx, tx, dialect, id, subscription)
	if err != nil {
		return false, fmt.Errorf("cannot record message %s: %w", id, err)
	}
	written, err := result.RowsAffected()
	return written == 1, err
}

func insertIntoInbox(ctx context.Context, tx Tx, dialect Dialect, id, subscription string) (sql.Result, error) {
	const into = "INTO accede_inbox (message_id, subscription) VALUES "
	if dialect == MySQL {
		return execAsLocal(ctx, tx, "INSERT IGNORE "+into+"(?, ?)", id, subscription)
	}
	if CurrentXID(ctx) == 0 {
		if err := allowPlainWrites(ctx, tx); err != nil {
			return nil, err
		}
	}
	return tx.ExecContext(unlessFinished(ctx), "INSERT "+into+"(CAST($1 AS uuid), $2) ON CONFLICT DO NOTHING", id, subscription)
}

// Receive reads and verifies a request, and records its message in the handler's transaction. It
// returns nil and no error for a duplicate.
func Receive(r *http.Request, tx Tx, dialect Dialect, verifier *Verifier, subscription string) (*Received, error) {
	body, err := io.ReadAll(io.LimitReader(r.Body, maxBodyBytes+1))
	switch {
	case err != nil:
		return nil, fmt.Errorf("cannot read the request: %w", err)
	case len(body) > maxBodyBytes:
		return nil, &VerificationError{"its body is larger than a message can be"}
	case int64(len(body)) < r.ContentLength:
		return nil, &MessageError{errors.New("the request's body was already read, but the signature covers the raw " +
			"bytes; receive the message before you bind or decode it")}
	}
	message, err := verifier.Message(r.Header, body)
	if err != nil {
		return nil, err
	}
	if isNew, err := Record(r.Context(), tx, dialect, message.ID, subscription); err != nil || !isNew {
		return nil, err
	}
	return message, nil
}

func (m Message) encode() (headers string, body []byte, err error) {
	fields, hasType := map[string]string{}, false
	maps.Copy(fields, m.Headers)
	for name, value := range fields {
		// encoding/json would replace the bytes silently.
		if !utf8.ValidString(name) || !utf8.ValidString(value) {
			return "", nil, fmt.Errorf("the header %q is not UTF-8; encode it, for example in base64", name)
		}
		hasType = hasType || strings.EqualFold(name, "content-type")
	}
	switch given := m.Body.(type) {
	case []byte:
		body = append([]byte{}, given...) // a nil slice would be NULL
	case string:
		body = []byte(given)
	default:
		if body, err = exactjson.MarshalVisible(given); err != nil {
			return "", nil, fmt.Errorf("the body is not a JSON value: %w; encode it yourself", err)
		}
		if !hasType {
			fields["content-type"] = "application/json"
		}
	}
	if len(fields) > 0 {
		encoded, _ := exactjson.Marshal(fields) // strings cannot fail
		headers = string(encoded)
	}
	return headers, body, cmp.Or(
		checkName("topic", m.Topic),
		checkText("key", m.Key, maxKeyBytes, "use an id or a hash"),
		checkSize("JSON of the headers", len(headers), maxHeaderBytes, "move data to the body"),
		checkSize("body", len(body), maxBodyBytes, "store the data elsewhere and send its id"))
}

func checkName(what, name string) error {
	if name == "" {
		return fmt.Errorf(`the %s is empty; pass a name like "order.placed"`, what)
	}
	return checkText(what, name, maxNameBytes, "shorten it")
}

func checkText(what, text string, limit int, remedy string) error {
	if !utf8.ValidString(text) || strings.Contains(text, "\x00") {
		return fmt.Errorf("the %s has a NUL or is not UTF-8; encode it, for example in hex", what)
	}
	return checkSize(what, len(text), limit, remedy)
}

func checkSize(what string, size, limit int, remedy string) error {
	if size > limit {
		return fmt.Errorf("the %s has %d bytes, over the limit %d; %s", what, size, limit, remedy)
	}
	return nil
}

func orNull(text string) any {
	if text == "" {
		return nil
	}
	return text
}
