package session

import (
	"slices"
	"strings"
)

// The words after which a parenthesis calls no function of the application.
var builtIns = strings.Fields(`select from join on using where and or not in exists any all some array row values as by
	when then else case between like ilike is distinct limit offset lateral cast coalesce nullif greatest least now
	lower upper length abs trim char varchar numeric decimal timestamp`)

// onlyLocksRows reports whether a text for PostgreSQL is one SELECT that locks rows and shows no way to write.
// A read-only transaction would refuse it.
func onlyLocksRows(text string) bool {
	// The server's setting for backslashes is unknown.
	return dialect{}.onlyLocksRows(text) && dialect{hasBackslashEscapes: true}.onlyLocksRows(text)
}

func (d dialect) onlyLocksRows(text string) bool {
	statements := slices.Collect(d.statements(text))
	if len(statements) != 1 {
		return false
	}
	words, hasLock := statements[0], false
	for i, word := range words[1:] {
		hasLock = hasLock || (words[i] == "for" && slices.Contains([]string{"update", "share", "no", "key"}, word))
	}
	return words[0] == "select" && hasLock && !slices.Contains(words, "into") && !d.mayCallFunction(text)
}

func (d dialect) mayCallFunction(text string) bool {
	var previous string
	isName := false // whether a parenthesis would call a function of the application
	for rest := strings.ToLower(text); rest != ""; {
		word, after := d.cutWord(rest)
		switch isOperator := len(rest)-len(after) == 1 && rest[0] > ' ' && word == ""; {
		case word == "(" && isName:
			return true
		case word == "(" || word == "." || isOperator:
			previous, isName = word, false
		case word != "":
			previous, isName = word, previous == "." || !slices.Contains(builtIns, word)
		}
		rest = after
	}
	return false
}
