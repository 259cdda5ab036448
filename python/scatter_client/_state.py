"""The states of a mirror: a persistent B+ tree, whose versions share all nodes that did not change."""

from bisect import bisect_left, bisect_right
from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from dataclasses import dataclass
from typing import Any

# A change copies one node on each level.
MAX_NODE_SIZE = 64


@dataclass(slots=True, eq=False)
class _Node:
    # In a branch, each key but the first is the lower bound of its child.
    keys: list[str]
    # The values of a leaf, or the children of a branch.
    slots: list[Any]
    is_leaf: bool
    # The number of states that the draft had published when it created this node.
    generation: int

    def child_index(self, key: str) -> int:
        return bisect_right(self.keys, key, 1) - 1

    def find(self, key: str) -> bytes | None:
        node = self
        while not node.is_leaf:
            node = node.slots[node.child_index(key)]
        index = bisect_left(node.keys, key)
        return node.slots[index] if index < len(node.keys) and node.keys[index] == key else None

    def leaves(self) -> Iterator["_Node"]:
        if self.is_leaf:
            yield self
        else:
            for child in self.slots:
                yield from child.leaves()

    def insert(self, index: int, key: str, slot: object) -> None:
        self.keys.insert(index, key)
        self.slots.insert(index, slot)

    def remove(self, index: int | slice) -> None:
        del self.keys[index], self.slots[index]

    def split_child(self, index: int) -> None:
        left, half = self.slots[index], slice(MAX_NODE_SIZE // 2, None)
        right = _Node(left.keys[half], left.slots[half], left.is_leaf, left.generation)
        left.remove(half)
        self.insert(index + 1, right.keys[0], right)


class MirrorState(Mapping[str, bytes]):
    """An immutable mapping with sorted keys. It equals a `dict` with the same items, and prints like one."""

    __slots__ = ("_root", "_size")

    def __init__(self, root: _Node, size: int) -> None:
        self._root, self._size = root, size

    def __getitem__(self, key: str) -> bytes:
        if not isinstance(key, str) or (value := self._root.find(key)) is None:
            raise KeyError(key)
        return value

    def __iter__(self) -> Iterator[str]:
        return (key for leaf in self._root.leaves() for key in leaf.keys)

    def __len__(self) -> int:
        return self._size

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Mapping):
            return NotImplemented
        return len(self) == len(other) and self.copy() == dict(other.items())

    def __repr__(self) -> str:
        return repr(self.copy())

    def items(self) -> ItemsView[str, bytes]:
        return _Items(self)

    def values(self) -> ValuesView[bytes]:
        return _Values(self)

    def copy(self) -> dict[str, bytes]:
        """Returns the items as a new `dict`."""
        return dict(self.items())


# The inherited views would search the tree for each key.
class _Items(ItemsView[str, bytes]):
    _mapping: MirrorState

    def __iter__(self) -> Iterator[tuple[str, bytes]]:
        return zip(self._mapping, self._mapping.values(), strict=True)


class _Values(ValuesView[bytes]):
    _mapping: MirrorState

    def __iter__(self) -> Iterator[bytes]:
        return (value for leaf in self._mapping._root.leaves() for value in leaf.slots)


class Draft:
    """The next state. It changes its own nodes in place, and first copies those that it has published."""

    def __init__(self) -> None:
        self._root, self._size, self._generation = _Node([], [], True, 0), 0, 0

    def publish(self) -> MirrorState:
        self._generation += 1
        return MirrorState(self._root, self._size)

    def set(self, key: str, value: bytes | None) -> None:
        """Stores a value, or deletes the key if `value` is None."""
        root = self._change(self._root, key, value)
        if len(root.keys) > MAX_NODE_SIZE:
            root = _Node([""], [root], False, self._generation)
            root.split_child(0)
        while not root.is_leaf and len(root.keys) == 1:
            root = root.slots[0]
        self._root = root

    def _change(self, node: _Node, key: str, value: bytes | None) -> _Node:
        if node.generation != self._generation:
            node = _Node(node.keys.copy(), node.slots.copy(), node.is_leaf, self._generation)
        if node.is_leaf:
            index = bisect_left(node.keys, key)
            if index < len(node.keys) and node.keys[index] == key:
                node.remove(index)
                self._size -= 1
            if value is not None:
                node.insert(index, key, value)
                self._size += 1
            return node
        index = node.child_index(key)
        child = node.slots[index] = self._change(node.slots[index], key, value)
        # Sparse nodes are not merged: each still holds a key, and only splits make the tree taller.
        if not child.keys:
            node.remove(index)
        elif len(child.keys) > MAX_NODE_SIZE:
            node.split_child(index)
        return node
