package accede

import (
	"fmt"
	"strconv"
	"strings"
)

// XID identifies a global transaction. The zero value means no transaction.
type XID uint64

// Seata's clients send an XID as this prefix and a decimal number.
const seataPrefix = "0.0.0.0:0:"

// ParseXID reads an XID from 16 hex digits, or from the form that Seata's clients send.
func ParseXID(text string) (XID, error) {
	digits, base, wellFormed := text, 16, len(text) == 16
	if number, ok := strings.CutPrefix(text, seataPrefix); ok {
		digits, base, wellFormed = number, 10, !strings.HasPrefix(number, "0")
	}
	bits, err := strconv.ParseUint(digits, base, 63)
	if !wellFormed || err != nil || bits == 0 {
		return 0, fmt.Errorf("%.40q is not a transaction id: expected 16 hex digits, for example 000c1f40a2e00001", text)
	}
	return XID(bits), nil
}

// String returns the XID as 16 hex digits, or "" for no transaction.
func (xid XID) String() string {
	if xid == 0 {
		return ""
	}
	return fmt.Sprintf("%016x", uint64(xid))
}

// MarshalText makes JSON and structured logs show the XID as the accede command does.
func (xid XID) MarshalText() ([]byte, error) {
	return []byte(xid.String()), nil
}

// UnmarshalText reads what [XID.MarshalText] writes.
func (xid *XID) UnmarshalText(text []byte) (err error) {
	if len(text) == 0 {
		*xid = 0
		return nil
	}
	*xid, err = ParseXID(string(text))
	return err
}
