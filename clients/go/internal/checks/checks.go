// Package checks has the safety level, and the checks that could refuse a correct program.
package checks

import (
	"errors"
	"log"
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

func init() { HasLevel() }

// HasLevel reports whether the safety level is set, and ends the process if the level is unknown.
// It reads the variable each time, because main may load the environment from a file.
func HasLevel() bool {
	level := os.Getenv("ACCEDE_SAFETY")
	if level != "" && level != "0" && level != "1" {
		log.Fatalf("accede: %q is not a level that this version knows; set ACCEDE_SAFETY to 1, or upgrade Accede", level)
	}
	return level == "1"
}

// AreOn reports whether the checks refuse.
func AreOn() bool { return HasLevel() || os.Getenv("ACCEDE_CHECKS") == "all" }

// Objection returns the reason for refusing the mistake if the checks are on. Otherwise it logs the first of
// its kind, and returns "".
func (c *Check) Objection(mistake string) string {
	if HasLevel() {
		return mistake
	} else if AreOn() {
		return mistake + " (ACCEDE_CHECKS=warn allows this)"
	}
	c.warning.Do(func() { slog.Warn("accede: ACCEDE_SAFETY=1 would refuse this: " + mistake) })
	return ""
}

// Trip is like [Check.Objection], but returns an error or nil.
func (c *Check) Trip(mistake string) error {
	if reason := c.Objection(mistake); reason != "" {
		return errors.New(reason)
	}
	return nil
}
