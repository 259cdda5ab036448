package scatter

import (
	"context"
	"slices"
)

type fencesKey struct{}

func fencesOf(ctx context.Context) []*Lock {
	locks, _ := ctx.Value(fencesKey{}).([]*Lock)
	return locks
}

// Guard returns a child of the parent context for the work that the lock protects.
//
// The context ends when the lock is released or may be lost, with [Lock.Err] as its cause. It also carries the lock's
// fence, in addition to those of the parent. Every write with this context, or with one that derives from it, has the
// condition that the lock is still held. Otherwise the write fails with [ErrLockLost], even if it was sent in time and
// then delayed.
func (l *Lock) Guard(parent context.Context) (context.Context, context.CancelFunc) {
	fences := fencesOf(parent)
	if !slices.Contains(fences, l) {
		fences = append(slices.Clip(fences), l)
	}
	guarded := newScope(context.WithValue(parent, fencesKey{}, fences))
	check := func() {
		for _, lock := range fences {
			if err := lock.Err(); err != nil {
				guarded.cancel(err)
			}
		}
	}
	stop := context.AfterFunc(l.tenure, check)
	return checkedContext{guarded, check}, func() {
		stop()
		guarded.cancel(nil)
	}
}

// WithoutFences returns a context that ends with its parent, but whose writes do not depend on any lock. Use it for
// [Client.DeletePrefix], or for a client of another cluster.
func WithoutFences(parent context.Context) context.Context {
	return context.WithValue(parent, fencesKey{}, []*Lock(nil))
}

func (l *Lock) held() Condition { return IfVersion(l.key, l.token) }

// noteFalseFence returns the error of a write whose fence was false. Another client may serve another cluster, so its
// result says nothing about the lock.
func (l *Lock) noteFalseFence(writer *Client) error {
	if writer != l.session.client {
		return lockLost(l.key, "is not held in the cluster of this client")
	}
	l.end(reasonTakenAway)
	return l.Err()
}
