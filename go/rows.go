package scatter

import (
	"cmp"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// Entry is a key that exists.
type Entry struct {
	Key string
	// Version rises with every write of the key.
	Version uint64
	// Value is empty if only keys were requested.
	Value []byte
	// Size is the length of the stored value, even if only keys were requested.
	Size int
	// Modified is the approximate time of the last write. Compare versions to order writes.
	Modified time.Time
	// TTL is the approximate time until the key expires, if HasTTL is true. [Client.Get] reports neither.
	TTL    time.Duration
	HasTTL bool
	// Meta is the metadata from [WithMeta].
	Meta []byte
	// Created is the version of the key's creation, or of its last write without metadata, an OnEnd option or
	// [RetainSession].
	Created uint64
	// Session is the ID of the session that the key is bound to, or empty.
	Session string
}

// A row is a key in a scan or watch, or the result of an operation. Bytes that are not UTF-8 arrive in base64.
type row struct {
	Key         string    `json:"key"`
	KeyBase64   []byte    `json:"key_base64"`
	Value       string    `json:"value"`
	ValueBase64 []byte    `json:"value_base64"`
	Meta        string    `json:"meta"`
	MetaBase64  []byte    `json:"meta_base64"`
	Version     uint64    `json:"version"`
	Created     uint64    `json:"created"`
	Bytes       int       `json:"bytes"`
	Modified    time.Time `json:"modified"`
	TTL         *int64    `json:"ttl_ms"`
	Session     string    `json:"session"`
	Number      int64     `json:"number"`
	// Deleted is a boolean in a transaction, and the cause in a watch.
	Deleted json.RawMessage `json:"deleted"`
}

func textOrBytes(text string, decoded []byte) []byte {
	if decoded != nil {
		return decoded
	}
	return []byte(text)
}

func (r *row) entry() Entry {
	entry := Entry{
		Key: cmp.Or(r.Key, string(r.KeyBase64)), Version: r.Version, Created: cmp.Or(r.Created, r.Version),
		Value: textOrBytes(r.Value, r.ValueBase64), Meta: textOrBytes(r.Meta, r.MetaBase64),
		Size: r.Bytes, Modified: r.Modified, Session: r.Session,
	}
	entry.TTL, entry.HasTTL = r.ttl()
	return entry
}

// found returns nil for the nil row of an absent key.
func (r *row) found() *Entry {
	if r == nil {
		return nil
	}
	entry := r.entry()
	return &entry
}

func entriesOf(rows []row) []Entry {
	entries := make([]Entry, len(rows))
	for i := range rows {
		entries[i] = rows[i].entry()
	}
	return entries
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

// entry decodes the reply to the read of one key.
func (r *reply) entry(key string) (entry Entry, err error) {
	entry = Entry{Key: key, Value: r.body, Size: len(r.body), Session: r.header.Get("Scatter-Session")}
	if entry.Version, err = r.version(); err != nil {
		return Entry{}, err
	}
	entry.Created = entry.Version
	if created := r.header.Get("Scatter-Created"); created != "" {
		if entry.Created, err = strconv.ParseUint(created, 10, 64); err != nil {
			return Entry{}, err
		}
	}
	// The time is informational, so a proxy that drops it does not fail the read.
	entry.Modified, _ = http.ParseTime(r.header.Get("Last-Modified"))
	meta, err := url.PathUnescape(r.header.Get("Scatter-Meta"))
	entry.Meta = []byte(meta)
	return entry, err
}
