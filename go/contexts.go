package scatter

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// A scope is a context together with the function that ends it.
type scope struct {
	context.Context
	cancel context.CancelCauseFunc
}

func newScope(parent context.Context) scope {
	ctx, cancel := context.WithCancelCause(parent)
	return scope{ctx, cancel}
}

// A checkedContext runs a check whenever it is asked for its state. A process that wakes from a pause therefore finds
// the context ended, even if the timer that would end it has not fired yet.
type checkedContext struct {
	context.Context
	check func()
}

func (c checkedContext) Done() <-chan struct{} {
	c.check()
	return c.Context.Done()
}

func (c checkedContext) Err() error {
	c.check()
	return c.Context.Err()
}

// endWith returns a child of parent that also ends when other does, with the same cause.
func endWith(parent, other context.Context) (context.Context, context.CancelFunc) {
	child := newScope(parent)
	check := func() {
		// The parent may have a check of its own.
		if parent.Err() == nil && other.Err() != nil {
			child.cancel(context.Cause(other))
		}
	}
	stop := context.AfterFunc(other, check)
	return checkedContext{child, check}, func() {
		stop()
		child.cancel(nil)
	}
}

// endAfter returns a child of parent that also ends when the delay has passed since the end of other.
func endAfter(parent, other context.Context, delay time.Duration) (context.Context, context.CancelFunc) {
	child := newScope(parent)
	stop := context.AfterFunc(other, func() {
		sleep(child, delay)
		child.cancel(context.Cause(other))
	})
	return child, func() {
		stop()
		child.cancel(nil)
	}
}

// contextError returns why a context has ended, or nil. A lost session or a closed client does not match
// context.Canceled, which programs take for an orderly shutdown.
func contextError(ctx context.Context) error {
	err := ctx.Err()
	if err == nil {
		return nil
	}
	cause := context.Cause(ctx)
	if isOutcome(cause) {
		// An errgroup ends its context with the error of another call, which says nothing about this one.
		return fmt.Errorf("%w: %s", err, cause.Error())
	}
	if errors.Is(cause, err) || isLoss(cause) || errors.Is(cause, ErrClosed) {
		return cause
	}
	return fmt.Errorf("%w: %w", err, cause)
}
