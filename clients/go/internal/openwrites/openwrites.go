// Package openwrites tracks the connections whose local transaction has written and is still open.
package openwrites

import "sync"

// The XID of each such connection.
var xids sync.Map

// Add records that the local transaction of conn has written under xid.
func Add(conn any, xid uint64) { xids.Store(conn, xid) }

// Remove records that the local transaction of conn has ended.
func Remove(conn any) { xids.Delete(conn) }

// Exist reports whether a local transaction that has written under xid is still open.
func Exist(xid uint64) bool {
	for _, other := range xids.Range {
		if other == xid {
			return true
		}
	}
	return false
}
