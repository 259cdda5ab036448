package scatter

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/bits"
	"slices"
	"sync"
	"time"
)

// Checking all earlier reads with every read would have a quadratic cost.
const maxCheckedReads = 8

var errTxEnded = errors.New("scatter: the transaction ended when its function returned")

// Transact runs a function, and commits its writes if the conditions hold and no key that it read has changed.
//
// If a key has changed, the function runs again, so it should have no side effects. At most one run commits. After the
// client's timeout, the result is [ErrConflict]. An error of the function discards the writes and is returned as it is.
// The keys read, the writes and the conditions may number 1,000 in total.
func (c *Client) Transact(ctx context.Context, function func(tx *Tx) error, when ...Condition) error {
	ctx, cancel := endWith(ctx, c.calls)
	defer cancel()
	started := c.startStopwatch()
	for runs := 1; ; runs++ {
		if err := contextError(ctx); err != nil {
			return err
		}
		tx := &Tx{client: c, keys: map[string]txKey{}, when: slices.Clone(when), isConsistent: true}
		if hasConflict, err := tx.finish(ctx, function(tx)); !hasConflict {
			return err
		}
		if started.elapsed() >= c.timeout {
			return fmt.Errorf("%w during all %d runs", ErrConflict, runs)
		}
		sleep(ctx, backoff(runs-1))
	}
}

// Tx holds the reads and the buffered writes of one run of a function. It is safe for concurrent use until the function
// returns.
//
// The first eight reads show one moment, because each also checks the earlier ones. Later reads can mix moments, and
// are checked whenever their number has doubled. Such a run never commits, and neither does a run with a failed read.
type Tx struct {
	client *Client

	mu        sync.Mutex
	keys      map[string]txKey
	unchanged []Condition
	when      []Condition
	reads     int
	// isConsistent is true if all reads are known to show one moment.
	isConsistent bool
	// err prevents the commit and further reads.
	err error
}

// A txKey is a key as the function sees it.
type txKey struct {
	// value is nil if the key is absent.
	value []byte
	// ttl was the remaining time when seen was started.
	ttl    time.Duration
	hasTTL bool
	seen   stopwatch
	// ttlError is set if the value is too large for the read that reports a TTL.
	ttlError error

	write    *Op
	keepsTTL bool
}

func (k txKey) timeLeft() time.Duration {
	if !k.hasTTL {
		return 0
	}
	return max(0, k.ttl-k.seen.elapsed())
}

// Get returns a value, including this run's own writes. It returns [ErrNotFound] if the key does not exist.
func (tx *Tx) Get(ctx context.Context, key string) ([]byte, error) {
	values, err := tx.GetMany(ctx, key)
	if err != nil {
		return nil, err
	}
	if values[0] == nil {
		return nil, ErrNotFound
	}
	return values[0], nil
}

// GetMany reads up to 4 MiB with at most one request. A value is nil only if its key does not exist.
func (tx *Tx) GetMany(ctx context.Context, keys ...string) ([][]byte, error) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if err := tx.read(ctx, keys); err != nil {
		return nil, err
	}
	values := make([][]byte, len(keys))
	for i, key := range keys {
		values[i] = bytes.Clone(tx.keys[key].value)
	}
	return values, nil
}

// TTL returns the approximate time until a key expires. If the key is absent or has no TTL, ok is false.
func (tx *Tx) TTL(ctx context.Context, key string) (ttl time.Duration, ok bool, err error) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if err := tx.read(ctx, []string{key}); err != nil {
		return 0, false, err
	}
	k := tx.keys[key]
	return k.timeLeft(), k.hasTTL, k.ttlError
}

// Put stores a value at the commit. It removes an earlier TTL or session of the key.
func (tx *Tx) Put(key string, value []byte, options ...Option) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.write(key, append([]byte{}, value...), OpPut(key, value, options...))
}

// PutKeepingTTL is like Put, but an existing key keeps its expiry, or is deleted if that has passed. [WithTTL] applies
// only to a new key. This run must have read the key, or the transaction fails.
//
// Each such commit can delay the expiry by its latency. For a busy counter, use [Client.Add].
func (tx *Tx) PutKeepingTTL(key string, value []byte, options ...Option) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	before, isKnown := tx.keys[key]
	op := OpPut(key, value, options...)
	if !isKnown || op.step["session"] != nil {
		tx.fail(fmt.Errorf("scatter: PutKeepingTTL needs an earlier read of %q, and no session", key))
	}
	tx.fail(before.ttlError)
	tx.write(key, append([]byte{}, value...), op)
	if before.value != nil {
		before.value, before.write, before.keepsTTL = tx.keys[key].value, &op, true
		tx.keys[key] = before
	}
}

// Delete deletes a key at the commit.
func (tx *Tx) Delete(key string) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.write(key, nil, OpDelete(key))
}

func (tx *Tx) write(key string, value []byte, op Op) {
	if errors.Is(tx.err, errTxEnded) {
		panic(errTxEnded)
	}
	ttl, hasTTL := op.step["ttl_ms"].(int64)
	tx.keys[key] = txKey{
		value: value, write: &op,
		ttl: time.Duration(ttl) * time.Millisecond, hasTTL: hasTTL, seen: tx.client.startStopwatch(),
	}
	tx.when = append(tx.when, op.when...)
}

// fail records the first error that is not nil.
func (tx *Tx) fail(err error) {
	if tx.err == nil {
		tx.err = err
	}
}

// read adds the keys to tx.keys.
func (tx *Tx) read(ctx context.Context, keys []string) error {
	if tx.err != nil {
		return tx.err
	}
	// Cached reads count too, because inconsistent values can send the function into an endless loop.
	tx.reads++
	mustCheck := tx.reads <= maxCheckedReads || bits.OnesCount(uint(tx.reads)) == 1
	missing := slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(keys))), func(key string) bool {
		_, isKnown := tx.keys[key]
		return isKnown
	})
	if len(missing) == 0 && (!mustCheck || tx.isConsistent) {
		return nil
	}
	var earlier []Condition
	if mustCheck {
		earlier = tx.unchanged
	}
	rows, err := tx.client.readRows(ctx, missing, earlier)
	if refusalKind(err) == "too-large" && len(missing) == 1 {
		err = tx.readLarge(ctx, missing[0], mustCheck, err)
	}
	for i, row := range rows {
		tx.record(missing[i], row, nil)
	}
	tx.isConsistent = mustCheck
	tx.fail(err)
	return err
}

// readLarge reads a value that a batch cannot return.
func (tx *Tx) readLarge(ctx context.Context, key string, mustCheck bool, refusal error) error {
	switch entry, err := tx.client.Get(ctx, key); {
	case errors.Is(err, ErrNotFound):
		tx.record(key, nil, nil)
	case err != nil:
		return err
	default:
		tx.record(key, &row{Version: entry.Version, ValueBase64: entry.Value}, refusal)
	}
	if !mustCheck {
		return nil
	}
	_, err := tx.client.readRows(ctx, nil, tx.unchanged)
	return err
}

func (tx *Tx) record(key string, found *row, ttlError error) {
	k, unchanged := txKey{seen: tx.client.startStopwatch(), ttlError: ttlError}, IfAbsent(key)
	if found != nil {
		k.value, unchanged = found.entry().Value, IfVersion(key, found.Version)
		k.ttl, k.hasTTL = found.ttl()
	}
	tx.keys[key], tx.unchanged = k, append(tx.unchanged, unchanged)
}

// finish commits the run, unless the function or one of its reads has failed.
func (tx *Tx) finish(ctx context.Context, result error) (hasConflict bool, err error) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	err, tx.err = tx.err, errTxEnded
	switch {
	case err != nil:
	case result == nil:
		_, err = tx.client.run(ctx, batch{fences: fencesOf(ctx), unchanged: tx.unchanged, when: tx.when, ops: tx.writes()})
	case !tx.isConsistent && !errors.Is(result, ErrUnknownOutcome):
		// Values from different moments can cause an error that no real state would cause.
		if _, err = tx.client.readRows(ctx, nil, tx.unchanged); err != nil {
			result = nil
		}
	}
	if result == nil {
		result = err
	}
	return errors.Is(err, ErrConflict), result
}

func (tx *Tx) writes() []Op {
	var ops []Op
	for _, key := range slices.Sorted(maps.Keys(tx.keys)) {
		switch k := tx.keys[key]; {
		case k.write == nil:
		case !k.keepsTTL:
			ops = append(ops, *k.write)
		case !k.hasTTL:
			ops = append(ops, OpPut(key, k.value))
		default:
			// Keys outlast their TTL by a moment, so frequent puts with a tiny TTL would keep a key for ever.
			op := OpDelete(key)
			if left := k.timeLeft(); left > 0 {
				op = OpPut(key, k.value, WithTTL(left))
			}
			ops = append(ops, op)
		}
	}
	return ops
}
