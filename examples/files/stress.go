package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"syscall"

	"scatter.invalid/scatter"
)

const (
	stressWorkers   = 4
	stressFileBytes = 100
)

// A racer runs conflicting operations in its own directory. All racers share the quota.
type racer struct {
	tree
	fail context.CancelCauseFunc
}

// stress prints the outcome of each operation, and returns the first error that no race or fault can explain.
func stress(ctx context.Context, t tree) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var workers sync.WaitGroup
	for worker := range stressWorkers {
		workers.Go(func() {
			for ctx.Err() == nil {
				racer{t, fail}.round(ctx, fmt.Sprint("/stress-", worker))
			}
		})
	}
	workers.Wait()
	return context.Cause(ctx)
}

func (r racer) round(ctx context.Context, top string) {
	a, b, c := top+"/a", top+"/b", top+"/c"
	for _, path := range []string{top, a, b, c} {
		r.note("mkdir", r.mkdir(ctx, path))
	}
	create := func(path string) { r.note("create", r.create(ctx, path, make([]byte, 1+rand.N(stressFileBytes)))) }
	create(a + "/f")
	// Without isolation, the first pair would leave an orphan, the second a cycle, and the third a dangling entry.
	races := [][2]func(){
		{func() { create(c + "/f") }, func() { r.note("rmdir", r.rmdir(ctx, c)) }},
		{func() { r.note("mv", r.rename(ctx, a, b+"/a")) }, func() { r.note("mv", r.rename(ctx, b, a+"/b")) }},
		{func() { r.note("rm", r.remove(ctx, a+"/f")) }, func() { r.note("mv", r.rename(ctx, a+"/f", top+"/f")) }},
		{func() { create(b + "/f") }, func() { _, err := r.read(ctx, a+"/f"); r.note("read", err) }},
	}
	// A pair that runs early finds its paths intact, so the order varies.
	for _, i := range rand.Perm(len(races)) {
		var pair sync.WaitGroup
		pair.Go(races[i][0])
		pair.Go(races[i][1])
		pair.Wait()
	}
	r.empty(ctx, top)
}

// empty removes one page of each directory. The next round removes anything that remains.
func (r racer) empty(ctx context.Context, dir string) {
	page, err := r.list(ctx, dir, "")
	r.note("ls", err)
	for _, child := range page {
		if path := dir + "/" + child.Name; child.IsDir {
			r.empty(ctx, path)
			r.note("rmdir", r.rmdir(ctx, path))
		} else {
			r.note("rm", r.remove(ctx, path))
		}
	}
}

func (r racer) note(operation string, err error) {
	switch {
	case err == nil:
		fmt.Println(operation, "ok")
	case errors.Is(err, scatter.ErrUnknownOutcome):
		fmt.Println(operation, "unknown")
	case errors.Is(err, scatter.ErrUnavailable), errors.Is(err, scatter.ErrConflict):
		fmt.Println(operation, "timeout")
	case errors.As(err, new(syscall.Errno)):
		fmt.Println(operation, err)
	default:
		r.fail(fmt.Errorf("%s: %w", operation, err))
	}
}
