package session

import (
	"regexp"
	"slices"
	"strings"
)

var (
	// Comments, strings, names and punctuation. The rest of a text does not decide whether it writes.
	mySQLToken = regexp.MustCompile(`(?s)/\*.*?\*/|(?:--\s|#)[^\n]*|'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|` +
		"`[^`]*`" + `|[\w$@\x{80}-\x{10ffff}]+|[(;]`)
	harmless = strings.Fields("select with table values show describe desc explain set use " +
		"begin start commit rollback savepoint release")
	writing   = regexp.MustCompile(`^(insert|replace|update|delete|call|load|with .* (update|delete)) \S`)
	beginning = regexp.MustCompile(`^(begin( work)?$|start transaction)`)
	ending    = regexp.MustCompile(`^(commit|rollback)( work)?$`)
)

// readsOnly reports whether a text for MySQL cannot write, unless one of the functions that it calls does.
func readsOnly(query string) (functions []string, isRead bool) {
	tokens := []string{";"}
	for _, token := range mySQLToken.FindAllString(strings.ToLower(query), -1) {
		switch {
		case strings.HasPrefix(token, "/*!") || strings.HasPrefix(token, "/*m!"):
			return nil, false
		case token == "(" && tokens[len(tokens)-1] == ";":
		case !strings.ContainsAny(token[:1], "/-#"):
			tokens = append(tokens, token)
		}
	}
	tokens = append(tokens, ";")
	for i := 1; i < len(tokens)-1; i++ {
		previous, token, next := tokens[i-1], tokens[i], tokens[i+1]
		switch {
		case token == ";" || token == "(":
		case previous == ";":
			if !slices.Contains(harmless, token) || (token == "set" && next == "statement") {
				return nil, false
			}
		case token == "delete" || (token == "update" && previous != "for"):
			return nil, false
		case next == "(":
			functions = append(functions, token)
		case token == "insert" || token == "replace":
			return nil, false
		}
	}
	return functions, true
}

// commitsMidway reports whether a text commits one of its writes before its last statement, and whether
// it leaves a local transaction open.
func commitsMidway(query string, wasOpen bool) (commits, isOpen bool) {
	tokens := slices.DeleteFunc(mySQLToken.FindAllString(strings.ToLower(query), -1), func(token string) bool {
		return strings.ContainsAny(token[:1], "/-#'\"`")
	})
	isOpen = wasOpen
	var hasWritten, hasCommitted bool
	for statement := range strings.SplitSeq(strings.Join(tokens, " "), ";") {
		if statement = strings.TrimSpace(statement); statement == "" {
			continue
		}
		commits = hasCommitted
		begins := beginning.MatchString(statement)
		if begins || ending.MatchString(statement) {
			isOpen, hasWritten = begins, hasWritten && !strings.HasPrefix(statement, "rollback")
		}
		hasWritten = hasWritten || writing.MatchString(statement)
		hasCommitted = hasCommitted || (hasWritten && (begins || !isOpen))
	}
	return commits, isOpen
}
