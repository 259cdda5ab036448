package scatter

import (
	"context"
	"errors"
	"net/http"
	"testing"
)

// An errgroup ends its context with the error of the first call that fails, while the other calls are in flight.
func TestTheErrorOfAnotherCallIsNotAnOutcome(t *testing.T) {
	for _, cause := range []error{
		ErrConflict, ErrNotFound, ErrLockTaken, ErrUnavailable, &ConditionError{}, &RefusedError{Kind: "add-failed"},
		unknownOutcome(context.Canceled), errors.Join(ErrConflict, ErrLockLost),
	} {
		t.Run(cause.Error(), func(t *testing.T) {
			withFake(t, func(f *fake) {
				endedDuring := func(route string) context.Context {
					ctx := newScope(f.Context())
					f.on(route, func(w http.ResponseWriter, r *http.Request) {
						ctx.cancel(cause)
						hang(w, r)
					})
					return ctx
				}
				err := f.client.Transact(endedDuring(txnRoute), func(tx *Tx) error { tx.Put("key", nil); return nil })
				f.is(err, ErrUnknownOutcome, context.Canceled)
				_, err = f.client.Add(endedDuring(txnRoute), "key", 1)
				f.is(err, ErrUnknownOutcome, context.Canceled)
				_, err = f.client.Get(endedDuring("GET /v1/kv/"), "key")
				f.is(err, context.Canceled)
				session := f.session()
				_, err = session.Lock(endedDuring(lockRoute), "lock", nil)
				f.is(err, context.Canceled)
			})
		})
	}
}

func TestTheProgramsOwnCauseIsKept(t *testing.T) {
	withFake(t, func(f *fake) {
		ctx, cause := newScope(f.Context()), errors.New("shutting down")
		ctx.cancel(cause)
		_, err := f.client.Get(ctx, "key")
		f.is(err, context.Canceled, cause)
	})
}
