// Package checks has the switch for the checks that could refuse a correct program.
package checks

import (
	"errors"
	"log/slog"
	"os"
	"sync"
)

// Check is one kind of mistake.
type Check struct{ warning sync.Once }

// The checks.
var (
	UnconfirmedCall, RepeatedCall, UnreadStream, ErrorAfterWrite, AllowedErrorAfterWrite Check
	EnclosedAction, KeyWithoutRequest, IgnoredConflict, Bypass                           Check
)

// AreOn reports whether the checks refuse.
func AreOn() bool { return os.Getenv("ACCEDE_CHECKS") == "all" }

// Objection returns the reason for refusing the mistake if the checks are on. Otherwise it logs the first of
// its kind, and returns "".
func (c *Check) Objection(mistake string) string {
	if AreOn() {
		return mistake + " (ACCEDE_CHECKS=warn allows this)"
	}
	c.warning.Do(func() { slog.Warn("accede: ACCEDE_CHECKS=all would refuse this: " + mistake) })
	return ""
}

// Trip is like [Check.Objection], but returns an error or nil.
func (c *Check) Trip(mistake string) error {
	if reason := c.Objection(mistake); reason != "" {
		return errors.New(reason)
	}
	return nil
}
