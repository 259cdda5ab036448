package scatter

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

const defaultPageSize = 1000

// Range selects the keys with a prefix, or the keys from Start up to but excluding End. Start and End must have the
// same partition, which is the part before the first slash. The zero value selects all keys.
type Range struct {
	Prefix, Start, End string
}

func (r Range) parameters() string {
	return parameter("prefix", r.Prefix) + parameter("start", r.Start) + parameter("end", r.End)
}

func (r Range) contains(key string) bool {
	// A missing bound is that end of the other bound's partition.
	if bound := cmp.Or(r.Start, r.End); bound != "" && !strings.HasPrefix(key, partitionPrefix(bound)) {
		return false
	}
	return strings.HasPrefix(key, r.Prefix) && key >= r.Start && (r.End == "" || key < r.End)
}

func partitionPrefix(key string) string {
	name, _, _ := strings.Cut(key, "/")
	return name + "/"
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
	// Limit, if it is positive, ends the scan after this many keys.
	Limit int
	// Snapshot makes all pages of [Client.Scan] show one moment, for a range of any size. It excludes Reverse.
	//
	// The start briefly pauses the writes of the range's groups. The servers keep the snapshot until the loop ends, or
	// for at least four minutes after each page. A lost snapshot gives a [*RefusedError] of the kind "cut-lost".
	Snapshot bool
}

func (q ScanQuery) keys() Range { return Range{q.Prefix, q.Start, q.End} }

func (q ScanQuery) isComplete(count int) bool { return q.Limit > 0 && count >= q.Limit }

// pageAfter describes the page that follows count keys.
func (q ScanQuery) pageAfter(count int, cursor string) PageQuery {
	size := cmp.Or(q.PageSize, defaultPageSize)
	if q.Limit > 0 {
		size = min(size, q.Limit-count)
	}
	return PageQuery{
		Prefix: q.Prefix, Start: q.Start, End: q.End, Reverse: q.Reverse, KeysOnly: q.KeysOnly,
		Limit: size, Cursor: cursor,
	}
}

// Scan iterates over keys, which are in byte order within a partition. It reads pages on demand, at different moments
// unless [ScanQuery.Snapshot] is set. An error is the last item.
func (c *Client) Scan(ctx context.Context, query ScanQuery) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		if err := c.scan(ctx, query, func(entry Entry) bool { return yield(entry, nil) }); err != nil {
			yield(Entry{}, err)
		}
	}
}

func (c *Client) scan(ctx context.Context, query ScanQuery, yield func(Entry) bool) error {
	read, cursor := c.Page, ""
	if query.Snapshot {
		if query.Reverse {
			return errors.New("scatter: a snapshot cannot be scanned in reverse")
		}
		snapshot, err := c.takeCut(ctx, query.keys())
		if err != nil {
			return err
		}
		defer snapshot.free()
		if read, cursor = snapshot.page, snapshot.nextPart(); cursor == "" {
			return nil
		}
	}
	for count := 0; ; {
		page, err := read(ctx, query.pageAfter(count, cursor))
		if err != nil {
			return err
		}
		for _, entry := range page.Entries {
			if count++; !yield(entry) || query.isComplete(count) {
				return nil
			}
		}
		if cursor = page.Cursor; cursor == "" {
			return nil
		}
	}
}

// Snapshot returns the keys of a range at one moment, up to 32 MiB. For more, use [ScanQuery.Snapshot].
func (c *Client) Snapshot(ctx context.Context, keys Range) ([]Entry, error) {
	page, err := c.readPage(ctx, "/v1/kv?snapshot=true"+keys.parameters(), false)
	return page.Entries, err
}

// PageQuery describes one page of a scan.
type PageQuery struct {
	// Prefix, Start and End select keys as in a [Range]. With Delimiter, Start may accompany Prefix: the listing then
	// begins with the first key or folder at or after Start, which must begin with Prefix.
	Prefix, Start, End string
	// Delimiter "/" lists the keys that have a further slash after the prefix only as their folders.
	Delimiter string
	// Reverse returns the last key first.
	Reverse bool
	// KeysOnly omits the values.
	KeysOnly bool
	// Limit is the most keys and folders in the page. The default is 1,000, and the maximum is 10,000.
	Limit int
	// Cursor is that of the previous page of the same query. It works with any client, and never expires.
	Cursor string
	// Seen requests [Page.Seen]. It needs a range in one partition, and no Delimiter.
	Seen bool
}

// parameters omits the range.
func (q PageQuery) parameters() string {
	return "limit=" + strconv.Itoa(cmp.Or(q.Limit, defaultPageSize)) + parameter("cursor", q.Cursor) +
		parameter("delimiter", q.Delimiter) + switchParameter("reverse", q.Reverse) +
		switchParameter("keys_only", q.KeysOnly) + switchParameter("seen", q.Seen)
}

// Page is a part of a scan. It can be short or empty even if more pages follow.
type Page struct {
	Entries []Entry
	// Folders are whole prefixes, which end in the delimiter.
	Folders []string
	// Cursor requests the next page. It is empty in the last one.
	Cursor string
	// Seen is the token for [IfUnchanged]. It covers the span of this page, up to its cursor.
	Seen string
}

// Page reads one page of keys and folders.
func (c *Client) Page(ctx context.Context, query PageQuery) (Page, error) {
	path := "/v1/kv?" + query.parameters() + Range{query.Prefix, query.Start, query.End}.parameters()
	page, err := c.readPage(ctx, path, query.Seen)
	// Folders that are not UTF-8 arrive in a list of their own. Only one partition has an order to restore.
	if strings.Contains(query.Prefix, "/") {
		if slices.Sort(page.Folders); query.Reverse {
			slices.Reverse(page.Folders)
		}
	}
	return page, err
}

type pageReply struct {
	Keys           []row    `json:"keys"`
	Prefixes       []string `json:"prefixes"`
	PrefixesBase64 [][]byte `json:"prefixes_base64"`
	Cursor         string   `json:"cursor"`
	Seen           string   `json:"seen"`
}

func (c *Client) readPage(ctx context.Context, path string, needsSeen bool) (Page, error) {
	var result pageReply
	decode := decodeJSON(&result, func(p pageReply) bool { return p.Keys != nil && (p.Seen != "" || !needsSeen) })
	if _, err := c.call(ctx, &request{method: http.MethodGet, path: path, decode: decode}); err != nil {
		return Page{}, err
	}
	page := Page{Entries: entriesOf(result.Keys), Folders: result.Prefixes, Cursor: result.Cursor, Seen: result.Seen}
	for _, folder := range result.PrefixesBase64 {
		page.Folders = append(page.Folders, string(folder))
	}
	return page, nil
}
