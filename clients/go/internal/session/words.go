package session

import (
	"iter"
	"regexp"
	"strings"
)

// executableComment is the word for the start of a comment whose content MySQL may run.
const executableComment = "/*!"

var dollarQuote = regexp.MustCompile(`^\$([\pL_][\pL\d_]*)?\$`)

// dialect says how a server splits a text into words.
type dialect struct{ isMySQL, hasBackslashEscapes bool }

// dialect assumes the server's default setting for backslashes.
func (s *Session) dialect() dialect {
	return dialect{isMySQL: s.isMySQL, hasBackslashEscapes: s.isMySQL}
}

// statements yields the words of each statement in lower case, with its quoted names, dots and opening parentheses.
func (d dialect) statements(text string) iter.Seq[[]string] {
	return func(yield func([]string) bool) {
		var words []string
		for rest := strings.ToLower(text); rest != ""; {
			var word string
			word, rest = d.cutWord(rest)
			if word != "" && word != ";" && (word != "(" || words != nil) {
				words = append(words, word)
			}
			if (word == ";" || rest == "") && words != nil {
				if !yield(words) {
					return
				}
				words = nil
			}
		}
	}
}

// cutWord returns no word for a comment, a string, or punctuation that does not matter.
func (d dialect) cutWord(text string) (word, rest string) {
	starts := func(prefix string) bool { return strings.HasPrefix(text, prefix) }
	switch first := text[0]; {
	case d.isMySQL && (starts("/*!") || starts("/*m!")):
		return executableComment, text[3:]
	case starts("/*"):
		return "", d.skipComment(text[2:])
	case d.isMySQL && (first == '#' || (starts("--") && len(text) > 2 && text[2] <= ' ')):
		_, rest, _ = strings.Cut(text, "\n")
		return "", rest
	case !d.isMySQL && starts("--"):
		return "", strings.TrimLeftFunc(text, func(r rune) bool { return r != '\n' && r != '\r' })
	case !d.isMySQL && starts("e'"):
		return "", skipQuoted(text[1:], true)
	case !d.isMySQL && first == '$' && dollarQuote.MatchString(text):
		tag := dollarQuote.FindString(text)
		_, rest, _ = strings.Cut(text[len(tag):], tag)
		return "", rest
	case first == '\'' || (d.isMySQL && first == '"'):
		return "", skipQuoted(text, d.hasBackslashEscapes)
	case first == '"' || (d.isMySQL && first == '`'):
		rest = skipQuoted(text, false)
	case first == ';' || first == '(' || first == '.':
		rest = text[1:]
	case isInWord(rune(first)):
		rest = strings.TrimLeftFunc(text, isInWord)
	default:
		return "", text[1:]
	}
	return text[:len(text)-len(rest)], rest
}

func isInWord(r rune) bool {
	return ('a' <= r && r <= 'z') || ('0' <= r && r <= '9') || r == '_' || r == '$' || r > 127
}

func (d dialect) skipComment(text string) string {
	for depth := 1; depth > 0 && text != ""; text = text[1:] {
		if strings.HasPrefix(text, "*/") {
			depth, text = depth-1, text[1:]
		} else if !d.isMySQL && strings.HasPrefix(text, "/*") {
			depth, text = depth+1, text[1:]
		}
	}
	return text
}

func skipQuoted(text string, hasEscapes bool) string {
	for i := 1; i < len(text); i++ {
		isQuote := text[i] == text[0]
		if (hasEscapes && text[i] == '\\') || (isQuote && strings.HasPrefix(text[i+1:], text[:1])) {
			i++
		} else if isQuote {
			return text[i+1:]
		}
	}
	return ""
}
