package scatter

import (
	"iter"
	"math/rand/v2"
	"strings"
)

// View is one state of a [Mirror]. It never changes, and is safe for concurrent use. The caller must not modify its
// values. The zero value is empty.
//
// Successive views share their memory, so a change of one key costs O(log n).
type View struct {
	root *node
	size int
}

// A node belongs to a treap: a search tree by key and a heap by random priority, whose expected depth is O(log n).
type node struct {
	key         string
	value       []byte
	left, right *node
	priority    uint64
	generation  uint64
}

// Len returns the number of keys.
func (v View) Len() int { return v.size }

// Get returns the value of a whole key, including the mirror's prefix.
func (v View) Get(key string) (value []byte, ok bool) {
	for n := v.root; n != nil; {
		switch order := strings.Compare(key, n.key); {
		case order < 0:
			n = n.left
		case order > 0:
			n = n.right
		default:
			return n.value, true
		}
	}
	return nil, false
}

// All iterates over the keys and values in byte order.
func (v View) All() iter.Seq2[string, []byte] { return v.Prefix("") }

// Prefix is like All, but visits only the keys with this prefix.
func (v View) Prefix(prefix string) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) { v.root.walk(prefix, yield) }
}

// walk returns false once it has passed the prefix, or the reader has left its loop.
func (n *node) walk(prefix string, yield func(string, []byte) bool) bool {
	switch {
	case n == nil:
		return true
	case n.key < prefix:
		return n.right.walk(prefix, yield)
	default:
		return n.left.walk(prefix, yield) && strings.HasPrefix(n.key, prefix) && yield(n.key, n.value) &&
			n.right.walk(prefix, yield)
	}
}

// A draft builds the next view. It changes the nodes of its own generation in place, so a listing allocates only one
// node for each key. Older nodes may belong to a view, and are copied.
type draft struct {
	view       View
	generation uint64
}

// freeze returns the contents, which later changes leave untouched.
func (d *draft) freeze() View {
	d.generation++
	return d.view
}

func (d *draft) put(key string, value []byte) { d.view.root = d.insert(d.view.root, key, value) }

func (d *draft) delete(key string) {
	if _, exists := d.view.Get(key); exists {
		d.view = View{d.remove(d.view.root, key), d.view.size - 1}
	}
}

// own returns a node with the same contents that may be changed.
func (d *draft) own(n *node) *node {
	if n.generation == d.generation {
		return n
	}
	copied := *n
	copied.generation = d.generation
	return &copied
}

// insert returns the new root of the subtree, which the draft owns.
func (d *draft) insert(n *node, key string, value []byte) *node {
	if n == nil {
		d.view.size++
		return &node{key: key, value: value, priority: rand.Uint64(), generation: d.generation}
	}
	n = d.own(n)
	switch order := strings.Compare(key, n.key); {
	case order < 0:
		child := d.insert(n.left, key, value)
		if child.priority > n.priority {
			n.left, child.right = child.right, n
			return child
		}
		n.left = child
	case order > 0:
		child := d.insert(n.right, key, value)
		if child.priority > n.priority {
			n.right, child.left = child.left, n
			return child
		}
		n.right = child
	default:
		n.value = value
	}
	return n
}

// remove needs a subtree that has the key.
func (d *draft) remove(n *node, key string) *node {
	if key == n.key {
		return d.join(n.left, n.right)
	}
	if n = d.own(n); key < n.key {
		n.left = d.remove(n.left, key)
	} else {
		n.right = d.remove(n.right, key)
	}
	return n
}

// join needs all keys of left to precede those of right.
func (d *draft) join(left, right *node) *node {
	switch {
	case left == nil:
		return right
	case right == nil:
		return left
	case left.priority > right.priority:
		left = d.own(left)
		left.right = d.join(left.right, right)
		return left
	default:
		right = d.own(right)
		right.left = d.join(left, right.left)
		return right
	}
}
