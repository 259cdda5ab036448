package scatter

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// rewrite returns a function that reads and writes the key "hot". wins has the outcome of each run's commit, and its
// last item is repeated. Runs must not overlap between the read and the commit.
func (f *fake) rewrite(ctx context.Context, onRun func(), wins ...bool) func(*Tx) error {
	return func(tx *Tx) error {
		onRun()
		commit := falseCondition(0)
		if wins[0] {
			commit = succeed("{}")
		}
		if len(wins) > 1 {
			wins = wins[1:]
		}
		f.on(txnRoute, succeed("null"), commit)
		_, err := tx.GetMany(ctx, "hot")
		tx.Put("hot", nil)
		return err
	}
}

func (f *fake) queueLength(key string) int {
	synctest.Wait()
	f.client.turns.mu.Lock()
	defer f.client.turns.mu.Unlock()
	return len(f.client.turns.queues[key])
}

func TestCallsTakeTurnsInOrderOfArrival(t *testing.T) {
	withFake(t, func(f *fake) {
		var calls sync.WaitGroup
		var mu sync.Mutex
		order, proceed := "", make(chan struct{})
		start := func(ctx context.Context, name string, wins ...bool) {
			calls.Go(func() {
				err := f.client.Transact(ctx, f.rewrite(ctx, func() {
					mu.Lock()
					order += name
					isFirstRerun := order == "aa"
					mu.Unlock()
					if isFirstRerun {
						<-proceed
					}
				}, wins...))
				if (err != nil) != (name == "c") {
					f.Errorf("%s: got the error %v", name, err)
				}
			})
			synctest.Wait()
		}
		// a keeps its turn after a second loss. The others would win at once, but join the queue.
		start(f.Context(), "a", false, false, true)
		ctx, cancel := context.WithCancel(f.Context())
		defer cancel()
		start(f.Context(), "b", true)
		start(ctx, "c", true)
		start(f.Context(), "d", true)
		f.equal(f.queueLength("hot"), 4)
		cancel()
		f.equal(f.queueLength("hot"), 3)
		close(proceed)
		calls.Wait()
		f.equal([]any{order, len(f.client.turns.queues), f.elapsed() <= maxPauseInTurn}, "[aabcdabd 0 true]")
	})
}

func TestANestedCallWaitsForOneTurn(t *testing.T) {
	withFake(t, func(f *fake) {
		runs := 0
		f.must(f.client.Transact(f.Context(), f.rewrite(f.Context(), func() {
			if runs++; runs == 2 {
				f.must(f.client.Transact(f.Context(), f.rewrite(f.Context(), func() {}, true)))
			}
		}, false, true)))
		f.equal([]any{runs, f.elapsed(), len(f.client.turns.queues)}, []any{2, maxTurn, 0})
	})
}

func TestOnlyARewriteWaitsForATurn(t *testing.T) {
	withFake(t, func(f *fake) {
		f.client.timeout = maxTurn / 2
		defer f.client.turns.leave(f.client.turns.wait(f.Context(), "hot", time.Hour))
		f.on(txnRoute, succeed("{}"))
		f.must(f.client.Transact(f.Context(), func(tx *Tx) error {
			tx.Add("hot", 1)
			return nil
		}))
		f.is(f.client.Transact(f.Context(), f.rewrite(f.Context(), func() {}, true)), ErrConflict)
		f.equal([]any{f.elapsed(), f.queueLength("hot")}, []any{maxTurn / 2, 1})
	})
}

func TestARunThatKeepsLosingBeforeItsWriteTakesATurn(t *testing.T) {
	withFake(t, func(f *fake) {
		f.on(txnRoute, succeed("null"), falseCondition(0), succeed("null"), falseCondition(0),
			succeed("null"), succeed("null"), succeed("{}"))
		var hasTurn []bool
		f.must(f.client.Transact(f.Context(), func(tx *Tx) error {
			hasTurn = append(hasTurn, f.client.turns.holder("hot") != nil)
			for _, key := range []string{"hot", "other"} {
				if _, err := tx.GetMany(f.Context(), key); err != nil {
					return err
				}
			}
			tx.Put("hot", nil)
			return nil
		}))
		f.equal(hasTurn, "[false false true]")
	})
}

func TestThePauseAfterAConflictDoesNotGrow(t *testing.T) {
	withFake(t, func(f *fake) {
		const losses = 20
		f.on(txnRoute, append(slices.Repeat([]http.HandlerFunc{succeed("null"), falseCondition(0)}, losses),
			succeed("null"), succeed("{}"))...)
		f.must(f.client.Transact(f.Context(), func(tx *Tx) error {
			_, err := tx.GetMany(f.Context(), "a")
			tx.Put("b", nil)
			return err
		}))
		f.equal(f.elapsed() >= losses*minBackoff/2 && f.elapsed() <= losses*minBackoff, true)
	})
}

func TestARunThatLosesOnAScannedKeyTakesItsTurn(t *testing.T) {
	for _, isKeysOnly := range []bool{false, true} {
		withFake(t, func(f *fake) {
			var hasTurn []bool
			claim := func(tx *Tx) error {
				hasTurn = append(hasTurn, f.client.turns.holder("q/b") != nil)
				f.scanIn(tx, ScanQuery{Prefix: "q/", KeysOnly: isKeysOnly})
				tx.Delete("q/b")
				return nil
			}
			f.on(scanRoute, pageOf("q/a= q/b=", "", "t"))
			f.on(txnRoute, falseCondition(0), succeed("{}"))
			f.must(f.client.Transact(f.Context(), claim))
			f.equal(hasTurn, "[false true]")

			// A newcomer waits for the holder's turn, although its commit would succeed.
			f.client.turns.wait(f.Context(), "q/b", time.Hour)
			f.must(f.client.Transact(f.Context(), claim))
			f.equal([]any{f.elapsed(), len(f.seen(txnRoute))}, []any{maxTurn, 3})
		})
	}
}
