// Package accede runs global transactions and carries them between services.
//
// [Transaction] begins and ends a transaction. Its [XID] travels in a [context.Context]: [Transport]
// adds it to outgoing requests, [Handler] reads it from incoming ones, and the package
// [accede/accedepgx] passes it to `accede proxy`, which records how to undo each write.
//
// [Publish] and [Receive] send and handle reliable messages in local transactions.
package accede

// Version is the version of this module.
const Version = "0.2.0"
