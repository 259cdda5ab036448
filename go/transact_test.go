package scatter

import (
	"errors"
	"fmt"
	"testing"
	"time"
)

func TestATransactionRunsAgainAfterAConflict(t *testing.T) {
	withFake(t, func(f *fake) {
		f.on(txnRoute,
			succeed(`{"version": 1, "value": "x"}`), falseCondition(0),
			succeed(`{"version": 2, "value": "y"}`), succeed("null"), falseCondition(1),
			succeed(`{"version": 2, "value": ""}`), succeed("null"), succeed("{}, {}"))
		runs := 0
		f.must(f.client.Transact(f.Context(), func(tx *Tx) error {
			runs++
			value, err := tx.Get(f.Context(), "a")
			f.must(err)
			// The first run ignores its conflict, and still must not commit.
			_, _ = tx.Get(f.Context(), "b")
			tx.Put("b", value)
			tx.Delete("a")
			_, err = tx.Get(f.Context(), "a")
			f.equal(errors.Is(err, ErrNotFound), runs > 1)
			return nil
		}, IfExists("c")))
		seen := f.seen(txnRoute)
		f.equal(runs, 3)
		f.equal(seen[1].steps(), "if a version=1; get b")
		f.equal(seen[7].steps(), "if a version=2; if b exists=false; if c exists=true; delete a; put b")
	})
}

func TestATransactionEnds(t *testing.T) {
	withFake(t, func(f *fake) {
		readAndWrite := func(tx *Tx) error {
			_, _ = tx.Get(f.Context(), "a")
			tx.Put("a", nil)
			return nil
		}
		f.on(txnRoute, succeed("null"), falseCondition(1))
		f.is(f.client.Transact(f.Context(), readAndWrite, IfExists("c")), ErrConditionFailed)

		f.on(txnRoute, refuse(403, "forbidden"), succeed("{}"))
		f.equal(refusalKind(f.client.Transact(f.Context(), readAndWrite)), "forbidden")

		f.on(txnRoute, succeed("null"), drop, refuse(403, "forbidden"))
		f.is(f.client.Transact(f.Context(), readAndWrite), ErrUnknownOutcome)

		f.is(f.client.Transact(f.Context(), func(tx *Tx) error {
			f.on(txnRoute, succeed("null"), after(time.Second, falseCondition(0)))
			return readAndWrite(tx)
		}), ErrConflict)
		f.equal(f.elapsed() >= defaultTimeout, true)
	})
}

func TestAnErrorFromMixedMomentsCausesAnotherRun(t *testing.T) {
	withFake(t, func(f *fake) {
		invalid, runs := errors.New("the sum is wrong"), 0
		f.is(f.client.Transact(f.Context(), func(tx *Tx) error {
			f.on(txnRoute, succeed("null"))
			for i := range maxCheckedReads + 1 {
				_, err := tx.GetMany(f.Context(), fmt.Sprint(i))
				f.must(err)
			}
			if runs++; runs == 1 {
				f.on(txnRoute, falseCondition(0))
			} else {
				f.on(txnRoute, succeed(""))
			}
			return invalid
		}), invalid)
		f.equal(runs, 2)
		f.equal(f.seen(txnRoute)[maxCheckedReads].steps(), "get 8")
	})
}

func TestARefusedReadCountsOnlyIfTheEarlierReadsAreCurrent(t *testing.T) {
	withFake(t, func(f *fake) {
		f.on(scanRoute, pageOf("d/a=", "", "t"))
		f.on(txnRoute, succeed("null"), refuse(403, "forbidden"), falseCondition(0),
			succeed("null"), refuse(403, "forbidden"), succeed(""))
		runs := 0
		err := f.client.Transact(f.Context(), func(tx *Tx) error {
			runs++
			_, _ = tx.Get(f.Context(), "a")
			f.scanIn(tx, ScanQuery{Prefix: "d/"})
			_, err := tx.Get(f.Context(), "secret")
			return err
		})
		f.equal([]any{refusalKind(err), runs}, "[forbidden 2]")
	})
}

func TestAnOutageIsNotValidated(t *testing.T) {
	for _, outage := range []error{ErrUnavailable, ErrUnknownOutcome} {
		withFake(t, func(f *fake) {
			f.on(scanRoute, pageOf("", "more", "t1"), pageOf("", "", "t2"))
			f.on(txnRoute, succeed(""))
			f.is(f.client.Transact(f.Context(), func(tx *Tx) error {
				f.scanIn(tx, ScanQuery{Prefix: "d/"})
				return outage
			}), outage)
			f.equal(len(f.seen(txnRoute)), 0)
		})
	}
}

func TestATransactionReadsALargeValue(t *testing.T) {
	withFake(t, func(f *fake) {
		f.on(txnRoute, refuse(413, "too-large"), succeed(""), succeed("{}"))
		f.on("GET /v1/kv/", respond(200, "large", "ETag", `"4"`))
		f.must(f.client.Transact(f.Context(), func(tx *Tx) error {
			value, err := tx.Get(f.Context(), "a")
			f.equal(string(value), "large")
			tx.Delete("a")
			return err
		}))
		f.equal(f.seen(txnRoute)[2].steps(), "if a version=4; delete a")
	})
}

func TestPutKeepingTTL(t *testing.T) {
	withFake(t, func(f *fake) {
		f.on(txnRoute, succeed(`{"ttl_ms": 5000}, {"ttl_ms": 500}, {"ttl_ms": null}, null`), succeed("{}, {}, {}, {}"))
		keys := []string{"a", "b", "c", "d"}
		f.must(f.client.Transact(f.Context(), func(tx *Tx) error {
			_, err := tx.GetMany(f.Context(), keys...)
			for _, key := range keys {
				tx.PutKeepingTTL(key, nil, WithTTL(time.Minute))
			}
			time.Sleep(time.Second)
			ttl, _, _ := tx.TTL(f.Context(), "a")
			f.equal(ttl, 4*time.Second)
			return err
		}))
		f.equal(f.seen(txnRoute)[1].steps(), "if a version=0; if b version=0; if c version=0; if d exists=false; "+
			"put a ttl=4000; delete b; put c; put d ttl=60000")

		err := f.client.Transact(f.Context(), func(tx *Tx) error {
			tx.PutKeepingTTL("unread", nil)
			return nil
		})
		f.equal(err != nil && len(f.seen(txnRoute)) == 2, true)
	})
}
