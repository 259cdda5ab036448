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
// A mirror shows only whole transactions, never shows a partial listing, and keeps its last state during an outage.
type Mirror struct {
	client *Client
	life   scope
	task   *task
	// draft has the changes that may not be whole yet. Only the goroutine uses it.
	draft draft

	mu sync.Mutex
	// state is nil until the first listing is complete.
	state *mirrorState
	// changed is closed and replaced when state changes.
	changed      chan struct{}
	isLive       bool
	confirmed    stopwatch
	interruption error
}

// A mirrorState is one published state in both of its forms.
type mirrorState struct {
	view View
	// asMap copies the view on its first call.
	asMap func() map[string][]byte
}

// Mirror starts to mirror a prefix. The mirror runs until it or the client is closed, or a server refuses it for good.
func (c *Client) Mirror(prefix string) *Mirror {
	m := &Mirror{client: c, life: newScope(c.calls), changed: make(chan struct{})}
	m.task = c.spawn(func() error {
		for event, err := range c.Watch(m.life, WatchQuery{Prefix: prefix, Whole: true}) {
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

// View returns the current state without copying it. It waits for the first complete listing, and afterwards returns at
// once. Once the mirror has ended, View returns the cause.
func (m *Mirror) View(ctx context.Context) (View, error) {
	state, _, err := m.next(ctx, nil)
	if err != nil {
		return View{}, err
	}
	return state.view, nil
}

// Views iterates over the results of View: the current one, and then a new one after each change. A slow reader skips
// states. The last item is an error, when the context or the mirror ends.
func (m *Mirror) Views(ctx context.Context) iter.Seq2[View, error] {
	return followMirror(ctx, m, func(state *mirrorState) View { return state.view })
}

// State is like [Mirror.View], but returns a map of the values by their whole keys. The map never changes, and the
// caller must not modify it or its values. The first call after a change copies all keys, so prefer View for a large
// prefix.
func (m *Mirror) State(ctx context.Context) (map[string][]byte, error) {
	state, _, err := m.next(ctx, nil)
	if err != nil {
		return nil, err
	}
	return state.asMap(), nil
}

// States is like [Mirror.Views], but iterates over the results of State.
func (m *Mirror) States(ctx context.Context) iter.Seq2[map[string][]byte, error] {
	return followMirror(ctx, m, func(state *mirrorState) map[string][]byte { return state.asMap() })
}

func followMirror[T any](ctx context.Context, m *Mirror, form func(*mirrorState) T) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for changed := (<-chan struct{})(nil); ; {
			state, next, err := m.next(ctx, changed)
			if err != nil {
				var none T
				yield(none, err)
				return
			}
			if !yield(form(state), nil) {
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
func (m *Mirror) next(ctx context.Context, changed <-chan struct{}) (*mirrorState, <-chan struct{}, error) {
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
		changed = m.changed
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
	for _, change := range event.Changes {
		if change.Deleted {
			m.draft.delete(change.Key)
		} else {
			m.draft.put(change.Key, change.Value)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.interruption = event.Cause
	switch event.Kind {
	case EventInterrupted:
		m.isLive = false
	case EventReset:
		m.isLive, m.draft = false, draft{}
	case EventProgress:
		m.confirmed = m.client.startStopwatch()
	case EventLive:
		m.isLive, m.confirmed = true, m.client.startStopwatch()
		m.publish()
	case EventWhole:
		if m.isLive {
			m.publish()
		}
	case EventChanges:
	}
}

func (m *Mirror) publish() {
	view := m.draft.freeze()
	if m.state != nil && m.state.view == view {
		return
	}
	m.state = &mirrorState{view, sync.OnceValue(func() map[string][]byte {
		values := make(map[string][]byte, view.Len())
		maps.Insert(values, view.All())
		return values
	})}
	close(m.changed)
	m.changed = make(chan struct{})
}
