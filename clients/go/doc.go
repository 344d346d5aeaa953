// Package accede runs global transactions and carries them between services.
//
// [Transaction] begins and ends a transaction. Its [XID] travels in a [context.Context]:
// [Transport] adds it to outgoing requests, [Middleware] reads it from incoming ones, and the
// packages [accede/accedepgx] and [accede/accedesql] pass it to `accede proxy`, which records how to
// undo each write. [Job] and [Local] mark the writes that belong to no global transaction. The proxy
// refuses other writes without an XID, unless they come from a request, or the process has never had an XID.
//
// [Publish] and [Receive] send and handle reliable messages, and [AfterCommit] defers other work
// until the transaction has committed. [Define] adds calls that are confirmed or canceled with the
// transaction, such as a payment, and [WithKey] makes it safe to repeat. [Lock] holds a named lock, and
// [RunSaga] leaves a plan to the coordinator. The package [accede/accedetest] tests a service.
package accede

// Version is the version of this module.
const Version = "0.2.0"
