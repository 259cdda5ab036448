package scatter

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"sync"
	"time"
)

// A server confirms every 10 seconds that it reaches all groups of a watch.
const maxConfirmationAge = 15 * time.Second

// Mirror is a copy of a prefix, which a goroutine keeps up to date. It is safe for concurrent use.
//
// A mirror never shows a partial listing, and keeps its last state during an outage. A transaction can appear in
// several steps if it spans groups or exceeds 63 KiB, so keep settings that must change together in one value.
type Mirror struct {
	client *Client
	life   scope
	task   *task

	mu sync.Mutex
	// state is nil until the first listing is complete. It is copied before a change if a reader has it.
	state    map[string][]byte
	isShared bool
	// listing replaces state once it is complete.
	listing map[string][]byte
	// changed is closed and replaced when state changes.
	changed      chan struct{}
	isLive       bool
	confirmed    stopwatch
	interruption error
}

// Mirror starts to mirror a prefix. The mirror runs until it or the client is closed, or a server refuses it for good.
func (c *Client) Mirror(prefix string) *Mirror {
	m := &Mirror{client: c, life: newScope(c.calls), listing: map[string][]byte{}, changed: make(chan struct{})}
	m.task = c.spawn(func() error {
		for event, err := range c.Watch(m.life, WatchQuery{Prefix: prefix}) {
			if err != nil {
				m.life.cancel(err)
			} else {
				m.apply(event)
			}
		}
		return nil
	})
	return m
}

// State returns the values by their whole keys. It waits for the first complete listing, and afterwards returns at
// once. The map never changes, and the caller must not modify it or its values. Once the mirror has ended, State
// returns the cause.
func (m *Mirror) State(ctx context.Context) (map[string][]byte, error) {
	state, _, err := m.next(ctx, nil)
	return state, err
}

// States iterates over the results of State: the current one, and then a new one after each change. A slow reader skips
// states. The last item is an error, when the context or the mirror ends.
func (m *Mirror) States(ctx context.Context) iter.Seq2[map[string][]byte, error] {
	return func(yield func(map[string][]byte, error) bool) {
		for changed := (<-chan struct{})(nil); ; {
			state, next, err := m.next(ctx, changed)
			if !yield(state, err) || err != nil {
				return
			}
			changed = next
		}
	}
}

// Stale reports whether the state may be outdated: until the mirror has caught up, while it reconnects, after 15
// seconds without a confirmation from the cluster, and after its end.
func (m *Mirror) Stale() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.life.Err() != nil || !m.isLive || m.confirmed.elapsed() > maxConfirmationAge
}

// Close stops the mirror's goroutine, and ends its readers with [ErrClosed].
func (m *Mirror) Close() {
	m.life.cancel(ErrClosed)
	<-m.task.done
}

// next waits for changed, unless that is nil, and for a complete state. It also returns the signal of the next change.
func (m *Mirror) next(ctx context.Context, changed <-chan struct{}) (map[string][]byte, <-chan struct{}, error) {
	for {
		if changed != nil {
			select {
			case <-changed:
			case <-ctx.Done():
			case <-m.life.Done():
			}
		}
		m.mu.Lock()
		state, interruption := m.state, m.interruption
		changed, m.isShared = m.changed, true
		m.mu.Unlock()

		switch err := contextError(ctx); {
		case err != nil && interruption != nil:
			return nil, nil, fmt.Errorf("%w (%s)", err, interruption.Error())
		case err != nil:
			return nil, nil, err
		case m.life.Err() != nil:
			return nil, nil, context.Cause(m.life)
		case state != nil:
			return state, changed, nil
		}
	}
}

func (m *Mirror) apply(event Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.interruption = event.Cause
	switch event.Kind {
	case EventInterrupted:
		m.isLive = false
	case EventReset:
		m.isLive, m.listing = false, map[string][]byte{}
	case EventProgress:
		m.confirmed = m.client.startStopwatch()
	case EventLive:
		m.isLive, m.confirmed = true, m.client.startStopwatch()
		if m.listing != nil {
			m.publish(m.listing)
			m.listing = nil
		}
	case EventChanges:
		switch {
		case m.listing != nil:
			applyChanges(m.listing, event.Changes)
		case m.isShared:
			m.publish(applyChanges(maps.Clone(m.state), event.Changes))
		default:
			m.publish(applyChanges(m.state, event.Changes))
		}
	}
}

func (m *Mirror) publish(state map[string][]byte) {
	close(m.changed)
	m.state, m.isShared, m.changed = state, false, make(chan struct{})
}

func applyChanges(state map[string][]byte, changes []Change) map[string][]byte {
	for _, change := range changes {
		if change.Deleted {
			delete(state, change.Key)
		} else {
			state[change.Key] = change.Value
		}
	}
	return state
}
