package scatter

import (
	"errors"
	"math"
	"strings"
	"testing"
	"time"
)

func (f *fake) scanIn(tx *Tx, query ScanQuery) string {
	f.Helper()
	entries, err := tx.Scan(f.Context(), query)
	f.must(err)
	return pairsOf(entries)
}

func TestAScanShowsTheWritesOfItsRun(t *testing.T) {
	withFake(t, func(f *fake) {
		f.on(txnRoute, succeed("{}, {}, {}, {}, {}, {}, {}, {}"))
		f.must(f.client.Transact(f.Context(), func(tx *Tx) error {
			tx.Put("d/a", []byte("new"))
			tx.Delete("d/b")
			tx.Add("d/c", 2)
			tx.Add("d/d", 5)
			tx.Put("d/f", []byte("replaced"))
			tx.Put("d/z", []byte("last"))
			tx.Put("e/a", nil)
			tx.Put("d", []byte("outside"))
			// The page without a token is repeated.
			f.on(scanRoute, pageOf("", "", ""),
				pageOf("d/b=x d/c=40", "1", "t1"), pageOf("", "2", "t2"), pageOf("d/d=1 d/e=y d/f=z", "", "t3"))
			f.equal(f.scanIn(tx, ScanQuery{Prefix: "d/"}), "d/a=new d/c=42 d/d=6 d/e=y d/f=replaced d/z=last")
			value, err := tx.Get(f.Context(), "d/e")
			f.equal(string(value), "y")

			f.on(scanRoute, pageOf("d/f=z d/e=y", "", "t4"))
			f.equal(f.scanIn(tx, ScanQuery{Start: "d/e", Reverse: true}), "d/z=last d/f=replaced d/e=y")
			f.on(scanRoute, pageOf("d/b=x", "", "t5"))
			f.equal(f.scanIn(tx, ScanQuery{End: "d/c"}), "d/a=new")
			return err
		}))
		f.equal(f.seen(txnRoute)[0].steps(), "if unchanged t1; if unchanged t2; if unchanged t3; if unchanged t4; "+
			"if unchanged t5; put d; put d/a; delete d/b; add d/c 2; add d/d 5; put d/f; put d/z; put e/a")
	})
}

func TestALimitedScanFetchesLittle(t *testing.T) {
	withFake(t, func(f *fake) {
		f.on(scanRoute, pageOf("q/1=", "1", "t1"), pageOf("q/2= q/3= q/4=", "2", "t2"))
		f.on(txnRoute, succeed("{}, {}, {}, {}"))
		f.must(f.client.Transact(f.Context(), func(tx *Tx) error {
			tx.Delete("q/1")
			tx.Delete("q/2")
			tx.Delete("q/3")
			tx.Put("q/9", nil)
			f.equal(f.scanIn(tx, ScanQuery{Prefix: "q/", Limit: 1}), "q/4=")
			return nil
		}))
		f.equal(f.parameters(scanRoute, "limit"), "[1 3]")
	})
}

func TestAScanOfKeysLearnsNoValues(t *testing.T) {
	withFake(t, func(f *fake) {
		f.on(scanRoute, pageOf("d/a= d/n=", "", "t"))
		f.on(txnRoute, succeed(`{"version": 1, "value": "99"}`), succeed(`{"version": 1, "value": "x"}`), succeed("{}, {}"))
		f.must(f.client.Transact(f.Context(), func(tx *Tx) error {
			tx.Add("d/m", -5)
			tx.Add("d/n", 1)
			entries, err := tx.Scan(f.Context(), ScanQuery{Prefix: "d/", KeysOnly: true})
			f.must(err)
			f.equal([]any{pairsOf(entries), entries[1].Size, entries[2].Size}, "[d/a= d/m= d/n= 2 3]")
			value, err := tx.Get(f.Context(), "d/a")
			f.equal(string(value), "x")
			return err
		}))
	})
}

func TestARunThatScannedIsValidated(t *testing.T) {
	for _, result := range []error{nil, errors.New("the directory is not empty")} {
		withFake(t, func(f *fake) {
			runs := 0
			scan := func(tx *Tx) error {
				runs++
				f.scanIn(tx, ScanQuery{Prefix: "d/"})
				return result
			}
			f.on(scanRoute, pageOf("d/a=", "", "t"))
			f.equal(f.client.Transact(f.Context(), scan), result)
			f.equal(len(f.seen(txnRoute)), 0)

			f.on(txnRoute, succeed("null"), falseCondition(1), succeed("null"), succeed(""))
			f.equal(f.client.Transact(f.Context(), func(tx *Tx) error {
				_, _ = tx.Get(f.Context(), "a")
				return scan(tx)
			}), result)
			f.equal([]any{runs, f.seen(txnRoute)[3].steps()}, "[3 if a exists=false; if unchanged t]")
		})
	}
}

func TestAnEndlessScanIsStopped(t *testing.T) {
	withFake(t, func(f *fake) {
		f.on(scanRoute, pageOf("", "more", "t"))
		f.on(txnRoute, falseCondition(0), succeed(""))
		err := f.client.Transact(f.Context(), func(tx *Tx) error {
			_, _ = tx.Scan(f.Context(), ScanQuery{Prefix: "d/"})
			return nil
		})
		f.equal([]any{refusalKind(err), len(f.seen(scanRoute))}, []any{"too-large", 16 + maxScannedPages + 1})
		checks := f.seen(txnRoute)
		f.equal(strings.Count(checks[len(checks)-1].steps(), "unchanged"), maxScannedPages)
	})
}

func TestAddsCombineAndFold(t *testing.T) {
	withFake(t, func(f *fake) {
		f.on(txnRoute, succeed(`{"version": 4, "value": "10"}`), succeed("{}, {}, {}, {}"))
		f.must(f.client.Transact(f.Context(), func(tx *Tx) error {
			tx.Add("blind", 1)
			tx.Add("blind", 2, IfExists("c"))
			tx.Put("put", []byte("40"), WithTTL(time.Second))
			tx.Add("put", 2)
			tx.Delete("deleted")
			tx.Add("deleted", 7)
			tx.Add("read", 1)
			values, err := tx.GetMany(f.Context(), "put", "deleted", "read")
			f.equal(values, [][]byte{[]byte("42"), []byte("7"), []byte("11")})
			tx.Add("read", 1)
			return err
		}))
		seen := f.seen(txnRoute)
		f.equal(seen[0].steps(), "get read")
		f.equal(seen[1].steps(),
			"if read version=4; if c exists=true; add blind 3; put deleted; put put ttl=1000; add read 2")
		f.equal(strings.Contains(seen[1].body, encode([]byte("42"))), true)
	})
}

func TestAnImpossibleAddFailsItsTransaction(t *testing.T) {
	for _, prepare := range []func(*Tx){
		func(tx *Tx) { tx.Put("n", []byte("text")) },
		func(tx *Tx) { tx.Put("n", nil) },
		func(tx *Tx) { tx.Add("n", math.MaxInt64) },
	} {
		withFake(t, func(f *fake) {
			f.equal(refusalKind(f.client.Transact(f.Context(), func(tx *Tx) error {
				prepare(tx)
				tx.Add("n", 1)
				return nil
			})), addFailed)
		})
	}
}

func TestPutKeepingTTLKeepsItsMetadata(t *testing.T) {
	withFake(t, func(f *fake) {
		f.on(txnRoute, succeed(`{"ttl_ms": 5000}`), succeed("{}"))
		f.must(f.client.Transact(f.Context(), func(tx *Tx) error {
			_, err := tx.Get(f.Context(), "a")
			tx.PutKeepingTTL("a", nil, WithMeta([]byte("m")))
			return err
		}))
		f.equal(strings.Contains(f.seen(txnRoute)[1].body, `"meta_base64":"bQ==","op":"put","ttl_ms":5000`), true)
	})
}
