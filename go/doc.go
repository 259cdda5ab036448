// Package scatter is a client for Scatter, a linearizable distributed key-value store.
//
// A [Client] retries requests, fails over between servers, and applies each write at most once. Keys are strings of
// arbitrary bytes, and values are byte slices.
//
// # Failed writes
//
// If the error of a write matches [ErrUnknownOutcome], the write may have been applied, or may be applied later. After
// any other error, nothing was written. This also holds if the context ends during the call.
//
// # Ranges
//
// [Client.Scan] iterates over a range, on request at one moment, and [Client.Page] reads one page of keys and folders.
// [Tx.Scan], [IfEmpty] and [IfUnchanged] make a write depend on a range.
//
// # Locks
//
// [Client.WithLock] runs a function while it holds a lock. The function's context ends as soon as another process could
// hold the lock. The context also carries the lock's fence: the cluster applies a write with this context only if the
// lock is still held. [Client.OpenSession], [Session.Lock] and [Lock.Guard] are the separate steps.
//
// # Changes
//
// [Client.Watch] iterates over the changes of a range, and [Client.Mirror] keeps a copy of a prefix in memory. Both
// resume by themselves after an outage. A mirror shows only whole transactions.
package scatter
