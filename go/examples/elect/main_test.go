//go:build unix

package main

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
)

func TestACandidateLeadsAfterARefusedWatch(t *testing.T) {
	var terms, watches, writes atomic.Int32
	interrupt := sync.OnceFunc(func() { _ = syscall.Kill(os.Getpid(), syscall.SIGINT) })
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch body, _ := io.ReadAll(r.Body); r.URL.Path {
		case "/v1/kv/":
			if terms.Add(1) > 2 {
				interrupt()
			}
			w.Header().Set("ETag", `"7"`)
		case "/v1/watch":
			if watches.Add(1) == 1 {
				http.NotFound(w, r)
				return
			}
			_, _ = io.WriteString(w, "event: live\nid: 1\ndata: {}\n\n")
		case "/v1/txn":
			if strings.Contains(string(body), `"put"`) {
				writes.Add(1)
				interrupt()
			}
			_, _ = io.WriteString(w, `{"succeeded": true, "results": [{}]}`)
		default:
			_, _ = io.WriteString(w, `{"id": "s"}`)
		}
	}))
	defer server.Close()
	t.Setenv("SCATTER_GATEWAY", server.URL)
	for _, name := range []string{"AUTHORITY", "TOKEN", "TOKEN_FILE"} {
		t.Setenv("SCATTER_"+name, "")
	}
	main()
	if writes.Load() == 0 {
		t.Errorf("the candidate has held the lock %d times without leading", terms.Load())
	}
}
