package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"scatter.invalid/scatter"
)

// A command has the fields of all commands. An operation of a commit or a step of a script is a command without an ID.
type command struct {
	ID int    `json:"id"`
	Op string `json:"op"`

	Servers             []string     `json:"servers"`
	AllowPlaintextToken bool         `json:"allow_plaintext_token"`
	Timeout             milliseconds `json:"timeout_ms"`
	AttemptTimeout      milliseconds `json:"attempt_timeout_ms"`

	Key      []byte   `json:"key"`
	Keys     [][]byte `json:"keys"`
	Prefix   []byte   `json:"prefix"`
	Start    []byte   `json:"start"`
	End      []byte   `json:"end"`
	Reverse  bool     `json:"reverse"`
	KeysOnly bool     `json:"keys_only"`
	PageSize int      `json:"page_size"`
	After    string   `json:"after"`

	Limit     int    `json:"limit"`
	Take      *int   `json:"take"`
	Cursor    string `json:"cursor"`
	Delimiter bool   `json:"delimiter"`
	Seen      bool   `json:"seen"`
	Snapshot  bool   `json:"snapshot"`
	FromNow   bool   `json:"from_now"`
	Whole     bool   `json:"whole"`

	Value []byte        `json:"value"`
	By    int64         `json:"by,string"`
	TTL   *milliseconds `json:"ttl_ms"`
	When  []condition   `json:"when"`
	Ops   []command     `json:"ops"`
	Steps []command     `json:"steps"`

	Meta []byte `json:"meta"`
	// OnEnd is a word, or a number of milliseconds.
	OnEnd         any  `json:"on_end"`
	RetainSession bool `json:"retain_session"`

	Target  int  `json:"target"`
	Lock    int  `json:"lock"`
	Session *int `json:"session"`
	Fence   *int `json:"fence"`
}

func (c command) scanQuery() scatter.ScanQuery {
	return scatter.ScanQuery{
		Prefix: string(c.Prefix), Start: string(c.Start), End: string(c.End),
		Reverse: c.Reverse, KeysOnly: c.KeysOnly, PageSize: c.PageSize, Limit: c.Limit, Snapshot: c.Snapshot,
	}
}

type milliseconds float64

func (m milliseconds) duration() time.Duration {
	return time.Duration(m * milliseconds(time.Millisecond))
}

type condition struct {
	Key     []byte  `json:"key"`
	Exists  *bool   `json:"exists"`
	Version *uint64 `json:"version,string"`
	Value   []byte  `json:"value"`
	AtLeast *int64  `json:"at_least,string"`
	AtMost  *int64  `json:"at_most,string"`
	Meta    []byte  `json:"meta"`

	Empty     *struct{ Prefix, Start, End []byte } `json:"empty"`
	Unchanged *string                              `json:"unchanged"`
}

func (c condition) convert() scatter.Condition {
	switch key := string(c.Key); {
	case c.Exists != nil && *c.Exists:
		return scatter.IfExists(key)
	case c.Exists != nil:
		return scatter.IfAbsent(key)
	case c.Version != nil:
		return scatter.IfVersion(key, *c.Version)
	case c.AtLeast != nil:
		return scatter.IfAtLeast(key, *c.AtLeast)
	case c.AtMost != nil:
		return scatter.IfAtMost(key, *c.AtMost)
	case c.Meta != nil:
		return scatter.IfMeta(key, c.Meta)
	case c.Empty != nil:
		keys := scatter.Range{Prefix: string(c.Empty.Prefix), Start: string(c.Empty.Start), End: string(c.Empty.End)}
		return scatter.IfEmpty(keys)
	case c.Unchanged != nil:
		return scatter.IfUnchanged(*c.Unchanged)
	default:
		return scatter.IfValue(key, c.Value)
	}
}

func convertAll[A, B any](items []A, convert func(A) B) []B {
	converted := make([]B, len(items))
	for i, item := range items {
		converted[i] = convert(item)
	}
	return converted
}

func orNull(text string) any {
	if text == "" {
		return nil
	}
	return text
}

func describePair(key string, value []byte) object { return object{"key": []byte(key), "value": value} }

func describeEntry(entry scatter.Entry) object {
	return object{
		"key": []byte(entry.Key), "version": fmt.Sprint(entry.Version), "value": entry.Value,
		"meta": append([]byte{}, entry.Meta...), "session": orNull(entry.Session),
		"size": entry.Size, "modified_ms": entry.Modified.UnixMilli(),
	}
}

func describeChange(change scatter.Change) object {
	described := describeEntry(change.Entry)
	if change.Deleted {
		described["cause"] = change.Cause
		delete(described, "modified_ms")
	}
	return described
}

var errorKinds = []struct {
	name string
	err  error
}{
	{"unknown", scatter.ErrUnknownOutcome},
	{"session_lost", scatter.ErrSessionLost},
	{"lock_lost", scatter.ErrLockLost},
	{"cancelled", context.Canceled},
	{"condition_failed", scatter.ErrConditionFailed},
	{"conflict", scatter.ErrConflict},
	{"unavailable", scatter.ErrUnavailable},
}

func describeError(c command, err error) object {
	// These calls can leave work to the background, so the client promises nothing about their writes.
	mayContinue := slices.Contains([]string{"open_session", "end_session", "lock", "unlock"}, c.Op)
	result := object{
		"kind":        "other",
		"message":     err.Error(),
		"not_applied": !mayContinue && !errors.Is(err, scatter.ErrUnknownOutcome),
	}
	if refused := (*scatter.RefusedError)(nil); errors.As(err, &refused) {
		result["kind"], result["problem"], result["status"] = "refused", refused.Kind, refused.Status
	}
	if quota := (*scatter.QuotaError)(nil); errors.As(err, &quota) {
		result["kind"], result["prefix"] = "quota", []byte(quota.Prefix)
	}
	if failed := (*scatter.ConditionError)(nil); errors.As(err, &failed) {
		result["failed"] = failed.Index
	}
	for _, kind := range errorKinds {
		if errors.Is(err, kind.err) {
			result["kind"] = kind.name
			break
		}
	}
	return result
}
