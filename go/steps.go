package scatter

import (
	"cmp"
	"encoding/base64"
	"time"
)

// A step is a condition or operation in the JSON of a transaction.
type step map[string]any

func encode(data []byte) string { return base64.StdEncoding.EncodeToString(data) }

// Condition is a test of a key or range, which the cluster makes atomically with a write. It is also an [Option].
type Condition struct {
	key  string
	step step
	// read has the keys that a transaction's read returned, if this condition validates that read.
	read []string
}

func newCondition(key, test string, argument any) Condition {
	return Condition{key: key, step: step{"key_base64": encode([]byte(key)), test: argument}}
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

// IfMeta holds if the key has this metadata. An absent key has empty metadata.
func IfMeta(key string, meta []byte) Condition { return newCondition(key, "meta_base64", encode(meta)) }

// IfEmpty holds if the range has no key. The range must lie in one partition, so a prefix needs a slash.
//
// A commit may have 100 conditions on ranges, which cover at most 10,000 keys and 16 groups.
func IfEmpty(keys Range) Condition {
	test := step{"exists": false}
	for name, bound := range map[string]string{"prefix": keys.Prefix, "start": keys.Start, "end": keys.End} {
		if bound != "" {
			test[name+"_base64"] = encode([]byte(bound))
		}
	}
	return Condition{key: cmp.Or(keys.Prefix, keys.Start), step: test}
}

// IfUnchanged holds if the span that a page covered still has exactly the same keys and versions. The token is
// [Page.Seen]. The limits of [IfEmpty] apply.
func IfUnchanged(seen string) Condition { return Condition{step: step{"unchanged": seen}} }

// Option modifies a put or an add. It is a [Condition], [WithTTL], or for a put also [WithMeta], [WithSession],
// [RetainSession] or one of the OnEnd options.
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

// WithMeta stores up to 255 bytes of metadata with the value of a put. Every write replaces the metadata.
func WithMeta(meta []byte) Option { return field{"meta_base64", append([]byte{}, meta...)} }

// WithSession binds the key of a put to the session with this ID. By default, the key is deleted when the session ends.
func WithSession(id string) Option { return field{"session", id} }

// RetainSession makes a put keep the key's session and its OnEnd option. An unbound key stays unbound, without a TTL.
func RetainSession() Option { return field{"session", "retain"} }

// OnEndDelete deletes the key when the session of [WithSession] ends, which is the default.
func OnEndDelete() Option { return field{"on_end", "delete"} }

// OnEndKeep unbinds the key when the session of [WithSession] ends. The key keeps its value under a new version.
func OnEndKeep() Option { return field{"on_end", "keep"} }

// OnEndExpire is like [OnEndKeep], but the key then has this TTL.
func OnEndExpire(ttl time.Duration) Option { return field{"on_end", formatDuration(ttl)} }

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

// OpPut stores a value. It removes the earlier TTL, metadata and session of the key.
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
