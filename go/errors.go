package scatter

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// Test for these errors with [errors.Is].
var (
	// ErrUnknownOutcome means that the write may have been applied, or may be applied later. Repeating the call can
	// apply it twice. If the context, a lost lock or Close ended the call, the error also matches that cause, so test
	// for ErrUnknownOutcome first. After any other error of a write, nothing was written.
	ErrUnknownOutcome = errors.New("scatter: the write may have been applied")

	// ErrUnavailable means that no attempt succeeded within the timeout, or that no server's certificate is trusted.
	ErrUnavailable = errors.New("scatter: the cluster is unavailable")

	// ErrNotFound means that the key does not exist.
	ErrNotFound = errors.New("scatter: the key does not exist")

	// ErrConditionFailed means that a condition is false. The error is a [*ConditionError].
	ErrConditionFailed = errors.New("scatter: a condition is false")

	// ErrConflict means that other clients changed the keys that a transaction had read.
	ErrConflict = errors.New("scatter: the transaction's keys have changed")

	// ErrSessionLost means that the session has ended or may have ended, so others may hold its locks.
	ErrSessionLost = errors.New("scatter: the session is lost")

	// ErrLockLost means that the lock was released, deleted or replaced, or that its session is lost.
	ErrLockLost = errors.New("scatter: the lock is lost")

	// ErrLockTaken means that [Session.TryLock] found the lock held.
	ErrLockTaken = errors.New("scatter: the lock is taken")

	// ErrClosed means that the client or mirror is closed.
	ErrClosed = errors.New("scatter: closed")
)

// ConditionError identifies the first false condition of a write.
type ConditionError struct {
	// Index counts from 0: first the conditions of the call, and then those of its operations.
	Index int
	// Key is the prefix or start for [IfEmpty], and empty for [IfUnchanged].
	Key string
}

func (e *ConditionError) Error() string {
	if e.Key == "" {
		return fmt.Sprintf("scatter: condition %d is false", e.Index)
	}
	return fmt.Sprintf("scatter: condition %d, on the key %q, is false", e.Index, e.Key)
}

// Unwrap returns [ErrConditionFailed].
func (e *ConditionError) Unwrap() error { return ErrConditionFailed }

// A conflictError has the keys of the read that a transaction has lost on: one key, or the stored keys of a page.
type conflictError struct{ keys []string }

func (conflictError) Error() string { return ErrConflict.Error() }

func (conflictError) Unwrap() error { return ErrConflict }

// RefusedError is an error response that a retry cannot overcome. A [Tx] also returns one in place of the servers, for
// an impossible add or for scans beyond their limits.
type RefusedError struct {
	// Status is the HTTP status.
	Status int
	// Kind is the problem's type without its URN prefix, such as "forbidden". It is empty if a proxy answered.
	Kind   string
	Detail string
	// RequestID identifies the request in the servers' logs and traces.
	RequestID string
}

func (e *RefusedError) Error() string {
	return fmt.Sprintf("scatter: %d %s: %s", e.Status, cmp.Or(e.Kind, "error"), e.Detail)
}

// QuotaError means that a prefix has reached its storage quota. Reads and deletes still work.
type QuotaError struct {
	// Prefix is the prefix that has the quota.
	Prefix string
	// Keys and Bytes are the measured usage of the prefix.
	Keys, Bytes uint64
	Limit       Quota
	Refusal     *RefusedError
}

func (e *QuotaError) Error() string { return e.Refusal.Error() }

// Unwrap returns the refusal.
func (e *QuotaError) Unwrap() error { return e.Refusal }

// refusalKind returns the problem's type, or "" for other errors.
func refusalKind(err error) string {
	var refused *RefusedError
	if errors.As(err, &refused) {
		return refused.Kind
	}
	return ""
}

func isLoss(err error) bool {
	return errors.Is(err, ErrSessionLost) || errors.Is(err, ErrLockLost)
}

// isOutcome reports whether an error tells what has become of one call.
func isOutcome(err error) bool {
	outcomes := []error{ErrUnknownOutcome, ErrUnavailable, ErrNotFound, ErrConditionFailed, ErrConflict, ErrLockTaken}
	return errors.As(err, new(*RefusedError)) ||
		slices.ContainsFunc(outcomes, func(outcome error) bool { return errors.Is(err, outcome) })
}

// unknownOutcome keeps only the text of a cause that would suggest that nothing was written.
func unknownOutcome(cause error) error {
	var refused *RefusedError
	if errors.As(cause, &refused) || errors.Is(cause, ErrUnavailable) {
		return fmt.Errorf("%w: %s", ErrUnknownOutcome, cause.Error())
	}
	return fmt.Errorf("%w: %w", ErrUnknownOutcome, cause)
}
