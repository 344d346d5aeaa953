package session

import (
	"regexp"
	"slices"
	"strings"

	"accede/internal/process"
	"accede/internal/scope"
)

// Only these words tell the proxy's refusal of an unmarked write from its other refusals.
const unmarkedWrite = "has no XID"

var ownDefault = regexp.MustCompile(`accede\.xid(=|%3[dD])'?(required|local)|~local[:@]`)

// NoteLogin takes the settings with which the connection was opened, in any syntax. They may say what becomes of
// unmarked writes, which the proxy does not reveal.
func (s *Session) NoteLogin(settings string) {
	s.hasOwnDefault = s.hasOwnDefault || ownDefault.MatchString(settings)
}

// settingFor returns the connection's value of accede.xid for the scope's statements.
func (s *Session) settingFor(target *scope.Scope) string {
	switch {
	// The capture would refuse local writes, and only Local asks for that.
	case s.isDirect && !target.HasXID() && !target.Is(scope.Local) && (target.Is(scope.Job) || !process.NeedsMarks()):
		return ""
	case target.NeedsNoMark() && !s.hasOwnDefault:
		return scope.SettingLocal
	}
	return target.Setting()
}

// warnIfUnmarked comes after the proxy was told the statement's setting.
func (st *Statement) warnIfUnmarked(text string) {
	s := st.session
	if s.told != scope.SettingLocal || st.scope.IsLocal() || st.isPreparing || !slices.ContainsFunc(st.parts, kind.writes) {
		return
	}
	process.WarnOfUnmarkedWrite(func() string {
		for words := range s.dialect().statements(text) {
			if kindOf(words, s.isMySQL).writes() {
				// These reach the table's name, but no value.
				names := strings.Fields(strings.ReplaceAll(strings.Join(words, " "), " . ", "."))
				return strings.Join(names[:min(3, len(names))], " ")
			}
		}
		return ""
	})
}
