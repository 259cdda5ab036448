package scatter

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"
)

const (
	scanRoute    = "GET /v1/kv"
	takeRoute    = "POST /v1/cuts"
	cutPageRoute = "GET /v1/cuts/c1"
	renewalRoute = "PUT /v1/cuts/c1"
	freeRoute    = "DELETE /v1/cuts/c1"
)

// rowsJSON takes rows such as "a=1 b=2".
func rowsJSON(pairs string) string {
	var rows []string
	for pair := range strings.FieldsSeq(pairs) {
		key, value, _ := strings.Cut(pair, "=")
		rows = append(rows, fmt.Sprintf(`{"key": %q, "version": 1, "value": %q}`, key, value))
	}
	return "[" + strings.Join(rows, ",") + "]"
}

func pageOf(pairs, cursor, seen string) http.HandlerFunc {
	return respond(200, fmt.Sprintf(`{"keys": %s, "cursor": %q, "seen": %q}`, rowsJSON(pairs), cursor, seen))
}

func pairsOf(entries []Entry) string {
	var pairs []string
	for _, entry := range entries {
		pairs = append(pairs, entry.Key+"="+string(entry.Value))
	}
	return strings.Join(pairs, " ")
}

func (f *fake) parameters(route, name string) (values []string) {
	for _, r := range f.seen(route) {
		values = append(values, r.query.Get(name))
	}
	return values
}

func (f *fake) scan(query ScanQuery) (string, error) {
	var entries []Entry
	for entry, err := range f.client.Scan(f.Context(), query) {
		if err != nil {
			return pairsOf(entries), err
		}
		entries = append(entries, entry)
	}
	return pairsOf(entries), nil
}

func TestEntriesHaveTheirAttributes(t *testing.T) {
	withFake(t, func(f *fake) {
		want := Entry{
			Key: "a", Version: 7, Created: 3, Value: []byte("xy"), Size: 2, Meta: []byte("+ \xff"), Session: "s",
			Modified: time.Date(2026, 12, 25, 6, 8, 15, 0, time.UTC),
		}
		f.on("GET /v1/kv/", respond(200, "xy", "ETag", `"7"`, "Scatter-Created", "3", "Scatter-Meta", "+%20%FF",
			"Scatter-Session", "s", "Last-Modified", "Fri, 25 Dec 2026 06:08:15 GMT"))
		entry, err := f.client.Get(f.Context(), "a")
		f.must(err)
		f.equal(entry, want)

		f.on(scanRoute, respond(200, `{"keys": [{"key": "a", "version": 7, "created": 3, "bytes": 2, "ttl_ms": 0,
			"meta_base64": "KyD/", "session": "s", "modified": "2026-12-25T06:08:15Z"}],
			"prefixes": ["d/a/", "d/é/"], "prefixes_base64": ["ZC+ALw=="], "cursor": "next"}`))
		page, err := f.client.Page(f.Context(),
			PageQuery{Prefix: "d/", Start: "d/a", Delimiter: "/", KeysOnly: true, Limit: 4, Cursor: "c"})
		f.must(err)
		want.Value, want.HasTTL = nil, true
		f.equal(page, Page{Entries: []Entry{want}, Folders: []string{"d/a/", "d/\x80/", "d/é/"}, Cursor: "next"})
		f.equal(f.seen(scanRoute)[0].rawQuery, "limit=4&cursor=c&delimiter=%2F&keys_only=true&prefix=d%2F&start=d%2Fa")
	})
}

func TestOptionsAndConditionsReachTheServer(t *testing.T) {
	withFake(t, func(f *fake) {
		f.on(txnRoute, falseCondition(0))
		_, err := f.client.Commit(f.Context(), []Op{
			OpPut("a", nil, WithMeta(nil), WithSession("s"), OnEndExpire(time.Second)),
			OpPut("b", nil, WithMeta([]byte("m")), RetainSession()),
		}, IfEmpty(Range{Prefix: "d/"}), IfEmpty(Range{Start: "d/a", End: "d/b"}), IfUnchanged("t"), IfMeta("a", nil))
		f.equal(err, &ConditionError{0, "d/"})
		f.equal(f.seen(txnRoute)[0].body, `{"else":[],"if":[{"exists":false,"prefix_base64":"ZC8="},`+
			`{"end_base64":"ZC9i","exists":false,"start_base64":"ZC9h"},{"unchanged":"t"},`+
			`{"key_base64":"YQ==","meta_base64":""}],"then":[`+
			`{"key_base64":"YQ==","meta_base64":"","on_end":"1000ms","op":"put","session":"s","value_base64":""},`+
			`{"key_base64":"Yg==","meta_base64":"bQ==","op":"put","session":"retain","value_base64":""}]}`)
	})
}

func TestAScanEndsAtItsLimit(t *testing.T) {
	withFake(t, func(f *fake) {
		f.on(scanRoute, pageOf("a=1 b=2", "one", ""), pageOf("c=3", "two", ""))
		pairs, err := f.scan(ScanQuery{PageSize: 2, Limit: 3})
		f.must(err)
		f.equal([]any{pairs, f.parameters(scanRoute, "limit")}, "[a=1 b=2 c=3 [2 1]]")
	})
}

func (f *fake) serveCut(pages ...http.HandlerFunc) {
	f.on(takeRoute, respond(201, `{"id": "c1", "parts": [{"cursor": "p1"}, {"cursor": "p2"}]}`))
	f.on(cutPageRoute, pages...)
	f.on(renewalRoute, respond(204, ""))
	f.on(freeRoute, respond(204, ""))
}

func cutPage(pairs string, headers ...string) http.HandlerFunc {
	return respond(200, `{"keys": `+rowsJSON(pairs)+`}`, headers...)
}

func TestASnapshotScanReadsAllPartsAndRenewsItsCut(t *testing.T) {
	withFake(t, func(f *fake) {
		f.serveCut(
			cutPage("a=1", "Scatter-Cursor", "more"),
			cutPage("neither="), cutPage("both=", "Scatter-Cursor", "x", "Scatter-End", "true"),
			cutPage("", "Scatter-End", "true"), cutPage("b=2", "Scatter-End", "true"))
		var entries []Entry
		for entry, err := range f.client.Scan(f.Context(), ScanQuery{Snapshot: true}) {
			f.must(err)
			entries = append(entries, entry)
			time.Sleep(cutRenewalInterval)
		}
		f.equal(pairsOf(entries), "a=1 b=2")
		f.equal(f.parameters(cutPageRoute, "cursor"), "[p1 more more more p2]")
		f.equal(f.seen(cutPageRoute)[0].rawQuery, "prefix=&limit=1000&cursor=p1")
		for _, route := range []string{takeRoute, renewalRoute, freeRoute} {
			f.equal([]any{len(f.seen(route)), f.seen(route)[0].rawQuery}, "[1 prefix=]")
		}
	})
}

func TestEveryEndOfASnapshotScanFreesItsCut(t *testing.T) {
	withFake(t, func(f *fake) {
		query := ScanQuery{Start: "a/1", Snapshot: true}
		f.serveCut(cutPage("a=1", "Scatter-Cursor", "more"))
		for range f.client.Scan(f.Context(), query) {
			break
		}
		ctx, cancel := context.WithCancel(f.Context())
		defer cancel()
		for range f.client.Scan(ctx, query) {
			cancel()
		}
		f.serveCut(refuse(410, "cut-lost"))
		f.on(freeRoute, hang)
		_, err := f.scan(query)
		f.equal([]any{refusalKind(err), f.elapsed()}, []any{"cut-lost", maxCleanupWait})
		f.equal(f.parameters(freeRoute, "start"), "[a/1 a/1 a/1]")

		_, err = f.scan(ScanQuery{Snapshot: true, Reverse: true})
		f.equal(err != nil && len(f.seen(takeRoute)) == 3, true)
	})
}
