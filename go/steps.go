package scatter

import (
	"encoding/base64"
	"time"
)

// A step is a condition or operation in the JSON of a transaction.
type step map[string]any

func encode(data []byte) string { return base64.StdEncoding.EncodeToString(data) }

// Condition is a test of one key, which the cluster makes atomically with a write. It is also an [Option].
type Condition struct {
	key  string
	step step
}

func newCondition(key, test string, argument any) Condition {
	return Condition{key, step{"key_base64": encode([]byte(key)), test: argument}}
}

// IfExists holds if the key exists.
func IfExists(key string) Condition { return newCondition(key, "exists", true) }

// IfAbsent holds if the key does not exist.
func IfAbsent(key string) Condition { return newCondition(key, "exists", false) }

// IfVersion holds if the key exists with this version.
func IfVersion(key string, version uint64) Condition { return newCondition(key, "version", version) }

// IfValue holds if the key exists with this value.
func IfValue(key string, value []byte) Condition {
	return newCondition(key, "value_base64", encode(value))
}

// IfAtLeast holds if the counter is at least the bound. An absent key counts as 0.
func IfAtLeast(key string, bound int64) Condition { return newCondition(key, "at_least", bound) }

// IfAtMost holds if the counter is at most the bound. An absent key counts as 0.
func IfAtMost(key string, bound int64) Condition { return newCondition(key, "at_most", bound) }

// Option modifies a put or an add. It is a [Condition], [WithTTL] or [WithSession].
type Option interface {
	apply(*Op)
}

func (c Condition) apply(op *Op) { op.when = append(op.when, c) }

type field struct {
	name  string
	value any
}

func (f field) apply(op *Op) { op.step[f.name] = f.value }

// WithTTL makes the key expire after a positive duration. For an add, it applies only if the add creates the key.
func WithTTL(ttl time.Duration) Option { return field{"ttl_ms", milliseconds(ttl)} }

// WithSession binds the key of a put to the session with this ID. The key is deleted when the session ends.
func WithSession(id string) Option { return field{"session", id} }

// Op is a write of one key in [Client.Commit]. Conditions among its options apply to the whole commit.
type Op struct {
	step step
	when []Condition
}

func newOp(kind, key string, options []Option) Op {
	op := Op{step: step{"op": kind, "key_base64": encode([]byte(key))}}
	for _, option := range options {
		option.apply(&op)
	}
	return op
}

// OpPut stores a value. It removes an earlier TTL or session of the key.
func OpPut(key string, value []byte, options ...Option) Op {
	op := newOp("put", key, options)
	op.step["value_base64"] = encode(value)
	return op
}

// OpDelete deletes the key if it exists.
func OpDelete(key string) Op { return newOp("delete", key, nil) }

// OpAdd adds to a counter, which is a signed 64-bit integer in decimal text. An absent key counts as 0.
func OpAdd(key string, amount int64, options ...Option) Op {
	op := newOp("add", key, options)
	op.step["by"] = amount
	return op
}
