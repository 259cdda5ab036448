package scatter

import (
	"cmp"
	"context"
	"iter"
	"net/http"
	"strconv"
	"time"
)

const defaultPageSize = 1000

// Get reads a key linearizably. It returns [ErrNotFound] if the key does not exist.
func (c *Client) Get(ctx context.Context, key string) (Entry, error) {
	entry := Entry{Key: key}
	decode := func(answer *reply) (err error) {
		entry.Value = answer.body
		entry.Version, err = answer.version()
		return err
	}
	if _, err := c.call(ctx, &request{method: http.MethodGet, path: keyPath(key), decode: decode}); err != nil {
		if refusalKind(err) == "key-not-found" {
			return Entry{}, ErrNotFound
		}
		return Entry{}, err
	}
	return entry, nil
}

// GetMany reads up to 1,000 keys and 4 MiB at one moment. It returns an entry for each key, which is nil if the key
// does not exist.
func (c *Client) GetMany(ctx context.Context, keys ...string) ([]*Entry, error) {
	rows, err := c.readRows(ctx, keys, nil)
	if err != nil {
		return nil, err
	}
	entries := make([]*Entry, len(rows))
	for i, row := range rows {
		if row != nil {
			entry := row.entry()
			entries[i] = &entry
		}
	}
	return entries, nil
}

// TTL returns the approximate time until a key expires. If the key is absent or has no TTL, ok is false.
func (c *Client) TTL(ctx context.Context, key string) (ttl time.Duration, ok bool, err error) {
	rows, err := c.readRows(ctx, []string{key}, nil)
	if err != nil {
		return 0, false, err
	}
	ttl, ok = rows[0].ttl()
	return ttl, ok, nil
}

// Range selects the keys with a prefix, or the keys from Start up to but excluding End. Start and End must have the
// same partition, which is the part before the first slash. The zero value selects all keys.
type Range struct {
	Prefix, Start, End string
}

func (r Range) parameters() string {
	return parameter("prefix", r.Prefix) + parameter("start", r.Start) + parameter("end", r.End)
}

// ScanQuery describes a scan.
type ScanQuery struct {
	// Prefix, Start and End select keys as in a [Range].
	Prefix, Start, End string
	// Reverse returns the last key first.
	Reverse bool
	// KeysOnly omits the values.
	KeysOnly bool
	// PageSize limits the keys of one request. The default is 1,000, and the maximum is 10,000.
	PageSize int
}

// Scan iterates over keys, which are in byte order within a partition. It reads pages on demand, at different moments.
// An error is the last item.
func (c *Client) Scan(ctx context.Context, query ScanQuery) iter.Seq2[Entry, error] {
	path := "/v1/kv?limit=" + strconv.Itoa(cmp.Or(query.PageSize, defaultPageSize)) +
		Range{query.Prefix, query.Start, query.End}.parameters() +
		switchParameter("reverse", query.Reverse) + switchParameter("keys_only", query.KeysOnly)
	return func(yield func(Entry, error) bool) {
		for cursor := ""; ; {
			page, err := c.readPage(ctx, path+parameter("cursor", cursor))
			if err != nil {
				yield(Entry{}, err)
				return
			}
			for _, row := range page.Keys {
				if !yield(row.entry(), nil) {
					return
				}
			}
			if cursor = page.Cursor; cursor == "" {
				return
			}
		}
	}
}

// Snapshot returns the keys of a range at one moment, up to 32 MiB.
func (c *Client) Snapshot(ctx context.Context, keys Range) ([]Entry, error) {
	page, err := c.readPage(ctx, "/v1/kv?snapshot=true"+keys.parameters())
	if err != nil {
		return nil, err
	}
	entries := make([]Entry, len(page.Keys))
	for i, row := range page.Keys {
		entries[i] = row.entry()
	}
	return entries, nil
}

type page struct {
	Keys   []row  `json:"keys"`
	Cursor string `json:"cursor"`
}

func (c *Client) readPage(ctx context.Context, path string) (page, error) {
	var result page
	decode := decodeJSON(&result, func(p page) bool { return p.Keys != nil })
	_, err := c.call(ctx, &request{method: http.MethodGet, path: path, decode: decode})
	return result, err
}
