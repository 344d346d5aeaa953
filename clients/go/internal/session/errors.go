package session

import (
	"reflect"
	"slices"
)

// Refused is the SQLSTATE of a statement that the proxy, or the session, does not allow.
const Refused = "0A000"

// TellError means that a statement was not sent, because the proxy did not take its XID.
type TellError struct{ Err error }

func (e *TellError) Error() string { return "cannot pass the XID to accede proxy: " + e.Err.Error() }

func (e *TellError) Unwrap() error { return e.Err }

// refusal is the session's own reason for not sending a statement.
type refusal struct{ state, text string }

func (r refusal) Error() string { return r.text }

func (r refusal) SQLState() string { return r.state }

// SQLState returns the first SQLSTATE in the error's tree, or "".
func SQLState(err error) string {
	if states := sqlStates(err); len(states) > 0 {
		return states[0]
	}
	return ""
}

// IsConflict reports whether the error's tree has a serialization failure or a deadlock.
func IsConflict(err error) bool {
	return slices.ContainsFunc(sqlStates(err), func(state string) bool { return state == "40001" || state == "40P01" })
}

// sqlStates returns each SQLSTATE in the error's tree, in the order in which errors.As searches it.
func sqlStates(err error) (states []string) {
	if state := ownState(err); state != "" {
		states = append(states, state)
	}
	switch wrapper := err.(type) {
	case interface{ Unwrap() error }:
		states = append(states, sqlStates(wrapper.Unwrap())...)
	case interface{ Unwrap() []error }:
		for _, cause := range wrapper.Unwrap() {
			states = append(states, sqlStates(cause)...)
		}
	}
	return states
}

// ownState takes the method of pgx and lib/pq, or the field of go-sql-driver/mysql, which this module does not import.
func ownState(err error) string {
	if coded, ok := err.(interface{ SQLState() string }); ok {
		return coded.SQLState()
	}
	value := reflect.Indirect(reflect.ValueOf(err))
	if value.Kind() != reflect.Struct {
		return ""
	}
	if field, ok := value.Type().FieldByName("SQLState"); ok && len(field.Index) == 1 {
		if state, _ := value.Field(field.Index[0]).Interface().([5]byte); state[0] != 0 {
			return string(state[:])
		}
	}
	return ""
}
