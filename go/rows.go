package scatter

import (
	"encoding/json"
	"time"
)

// Entry is a key that exists.
type Entry struct {
	Key string
	// Version rises with every write of the key.
	Version uint64
	// Value is empty if only keys were requested.
	Value []byte
}

// A row is a key in a scan or watch, or the result of an operation. Bytes that are not UTF-8 arrive in base64.
type row struct {
	Key         string `json:"key"`
	KeyBase64   []byte `json:"key_base64"`
	Value       string `json:"value"`
	ValueBase64 []byte `json:"value_base64"`
	Version     uint64 `json:"version"`
	TTL         *int64 `json:"ttl_ms"`
	Number      int64  `json:"number"`
	// Deleted is a boolean in a transaction, and the cause in a watch.
	Deleted json.RawMessage `json:"deleted"`
}

func (r *row) entry() Entry {
	entry := Entry{Key: r.Key, Version: r.Version, Value: r.ValueBase64}
	if r.KeyBase64 != nil {
		entry.Key = string(r.KeyBase64)
	}
	if entry.Value == nil {
		entry.Value = []byte(r.Value)
	}
	return entry
}

// ttl also accepts the nil row of an absent key.
func (r *row) ttl() (time.Duration, bool) {
	if r == nil || r.TTL == nil {
		return 0, false
	}
	return time.Duration(*r.TTL) * time.Millisecond, true
}

func (r *row) isDeleted() bool {
	return len(r.Deleted) > 0 && string(r.Deleted) != "false" && string(r.Deleted) != "null"
}
