package session

import (
	"slices"
	"strings"
)

// kind is what the words of a statement say about it. Any statement except a control may still write in a function.
type kind int

const (
	other kind = iota
	read
	lockingRead
	rowWrite // reports its rows
	write
	procedure

	// The controls, which cannot write.
	setting
	transactionSetting
	savepoint // sets or releases one, or rolls back to it
	begin
	commit
	rollBack
)

func (k kind) isControl() bool { return k >= setting }

func (k kind) controlsTransaction() bool { return k > setting }

func (k kind) writes() bool { return k == rowWrite || k == write }

// leavesOpen reports whether a local transaction is open after such a statement.
func (k kind) leavesOpen(wasOpen bool) bool {
	return k == begin || (wasOpen && k != commit && k != rollBack)
}

// kindsOf returns the kind of each statement in a text. It is the only reader of SQL, for what neither the proxy
// nor a driver can say.
func kindsOf(text string, dialect dialect) (kinds []kind) {
	for words := range dialect.statements(text) {
		found := kindOf(words, dialect.isMySQL)
		kinds = append(kinds, found)
		if (found == commit || found == rollBack) && slices.Contains(words, "chain") && !slices.Contains(words, "no") {
			kinds = append(kinds, begin)
		}
	}
	return kinds
}

func kindOf(words []string, isMySQL bool) kind {
	has := func(wanted ...string) bool {
		return slices.ContainsFunc(words, func(word string) bool { return slices.Contains(wanted, word) })
	}
	is := func(verbs ...string) bool { return slices.Contains(verbs, words[0]) }
	switch {
	case is("insert", "replace", "update", "delete", "merge", "load"):
		return rowWrite
	case is("create", "alter", "drop", "truncate"),
		is("copy") && (!has("to") || containsWrite(words)),
		is("with") && containsWrite(words),
		// PostgreSQL creates such a table even in a read-only transaction.
		is("explain") && has("analyze", "analyse") && (has("create", "into", "execute") || containsWrite(words)):
		return write
	case is("call", "execute"), is("do") && !isMySQL, is("begin") && has("atomic"), is("set") && has("statement") && has("for"):
		return procedure
	case has(executableComment):
		return other
	case is("begin"), is("start") && has("transaction"):
		return begin
	case is("savepoint", "release"), is("rollback") && has("to"):
		return savepoint
	case is("commit", "end"), is("prepare") && len(words) > 1 && words[1] == "transaction":
		return commit
	case is("rollback", "abort"):
		return rollBack
	case is("declare") && has("with") && has("hold"):
		// Its query runs at the commit, where nothing guards it.
		return write
	case is("set", "show", "use"), is("reset") && !isMySQL:
		return kindOfSetting(words, isMySQL && has("("))
	case !is("select", "with", "table", "values", "explain", "describe", "desc"):
		return other
	case has("update"):
		return lockingRead
	}
	return read
}

func kindOfSetting(words []string, mayCallFunction bool) kind {
	isOfTransaction := words[0] != "show" && slices.ContainsFunc(words, func(word string) bool {
		return word == "transaction" || word == "autocommit" || strings.Contains(word, "read_only")
	})
	switch {
	case mayCallFunction && isOfTransaction:
		return other
	case mayCallFunction:
		return read
	case isOfTransaction:
		return transactionSetting
	}
	return setting
}

// containsWrite tells a write from FOR UPDATE, and from the functions INSERT and REPLACE.
func containsWrite(words []string) bool {
	for i := 1; i < len(words)-1; i++ {
		switch words[i] {
		case "insert", "replace", "merge", "update", "delete":
			if !slices.Contains([]string{"for", "key", "as", "."}, words[i-1]) && words[i+1] != "(" {
				return true
			}
		}
	}
	return false
}
