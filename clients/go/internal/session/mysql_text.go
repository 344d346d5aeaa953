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
