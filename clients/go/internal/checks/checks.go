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

// Trip returns the mistake as an error if the checks are on. Otherwise it logs the first of its kind.
func (c *Check) Trip(mistake string) error {
	if AreOn() {
		return errors.New(mistake)
	}
	c.warning.Do(func() { slog.Warn("accede: ACCEDE_CHECKS=all would refuse this: " + mistake) })
	return nil
}
