package scatter

import (
	"context"
	"slices"
	"sync"
	"time"
)

// A turn passes on after this time, so that a slow or nested function cannot block the others.
const maxTurn = time.Second

// turnQueues lets the transactions of one client that compete for a key run in order of arrival. Turns only prevent
// conflicts; the cluster validates every commit regardless. Each running call of Transact has at most one entry.
type turnQueues struct {
	mu sync.Mutex
	// No queue is empty, and the first turn of each is granted.
	queues map[string][]*turn
}

type turn struct {
	key     string
	granted chan struct{}
	expiry  *time.Timer
}

// wait returns a granted turn, or nil if the context ends or the timeout passes first.
func (q *turnQueues) wait(ctx context.Context, key string, timeout time.Duration) *turn {
	t := &turn{key: key, granted: make(chan struct{})}
	q.mu.Lock()
	if q.queues == nil {
		q.queues = map[string][]*turn{}
	}
	if q.queues[key] = append(q.queues[key], t); len(q.queues[key]) == 1 {
		q.grant(t)
	}
	q.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	select {
	case <-t.granted:
		return t
	case <-ctx.Done():
		q.leave(t)
		return nil
	}
}

// grant needs q.mu.
func (q *turnQueues) grant(t *turn) {
	t.expiry = time.AfterFunc(maxTurn, func() { q.leave(t) })
	close(t.granted)
}

// leave ends a turn or the wait for it. It ignores nil, and a turn that has ended.
func (q *turnQueues) leave(t *turn) {
	if t == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	queue := q.queues[t.key]
	switch index := slices.Index(queue, t); {
	case index > 0:
		q.queues[t.key] = slices.Delete(queue, index, index+1)
	case index == 0 && len(queue) == 1:
		t.expiry.Stop()
		delete(q.queues, t.key)
	case index == 0:
		t.expiry.Stop()
		q.queues[t.key] = queue[1:]
		q.grant(queue[1])
	}
}

// isHeld reports whether a turn, which may be nil, is granted and has not ended.
func (q *turnQueues) isHeld(t *turn) bool { return t != nil && q.holder(t.key) == t }

// holder returns nil if the key has no queue.
func (q *turnQueues) holder(key string) *turn {
	q.mu.Lock()
	defer q.mu.Unlock()
	if queue := q.queues[key]; len(queue) > 0 {
		return queue[0]
	}
	return nil
}
