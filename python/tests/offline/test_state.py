"""The persistent map, and the moments at which a mirror publishes it."""

import pickle
import random
from typing import Any

import pytest

from scatter_client import Change, Event
from scatter_client._mirror import Mirror
from scatter_client._state import Draft, _Node
from scatter_client._watch import Kind


def nodes(node: _Node) -> set[_Node]:
    return {node} if node.is_leaf else {node}.union(*map(nodes, node.slots))


@pytest.mark.parametrize("seed", range(3))
def test_published_states_keep_matching_their_dictionaries(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("scatter_client._state.MAX_NODE_SIZE", 4)
    chance, draft, model, history = random.Random(seed), Draft(), dict[str, bytes](), []
    keys = ["", *map(str, range(150))]
    for share_of_puts in (0.9, 0.3, 0, 0.9):
        for key in chance.sample(keys * 3, 3 * len(keys)):
            if chance.random() < share_of_puts:
                model[key] = chance.randbytes(chance.randrange(3))
            else:
                model.pop(key, None)
            draft.set(key, model.get(key))
            if chance.random() < 0.1:
                history.append((draft.publish(), model.copy()))
    for state, expected in history:
        assert list(state.items()) == sorted(expected.items()) and len(state) == len(expected)
        assert [state.get(key) for key in keys] == [expected.get(key) for key in keys]


def test_a_state_looks_like_a_dictionary_but_is_immutable() -> None:
    draft, expected = Draft(), {"a": b"", "b": b"2"}
    draft.set("b", b"2")
    draft.set("a", b"")
    state: Any = draft.publish()
    assert state == expected == state == pickle.loads(pickle.dumps(state)) and state != {"a": b""}
    assert str(state) == str(expected) and state.items() == expected.items()
    assert "a" in state and b"a" not in state and 1 not in state
    state.copy().clear()
    with pytest.raises(TypeError):
        state["a"] = b"1"
    assert state == expected


def test_a_change_copies_one_path_and_deletes_free_the_nodes() -> None:
    draft, keys = Draft(), [f"{number:05}" for number in range(10_000)]
    for key in keys:
        draft.set(key, b"")
    before = nodes(draft.publish()._root)
    draft.set("05000", b"new")
    assert len(nodes(draft.publish()._root) - before) == 3
    for key in keys[1:]:
        draft.set(key, None)
    assert len(nodes(draft.publish()._root)) == 1


def test_a_mirror_publishes_only_news_that_is_whole() -> None:
    def apply(kind: Kind, **values: bytes | None) -> object:
        return mirror.apply(Event(kind, "", [Change(f"p/{key}", 1, value) for key, value in values.items()]))

    mirror = Mirror("p/")
    assert [apply("reset"), apply("changes", a=b"1"), apply("live")] == [None, None, {"a": b"1"}]
    assert [apply("changes", a=None), apply("progress"), apply("changes", b=b"1")] == [None] * 3
    assert [apply("whole"), apply("whole"), apply("live")] == [{"b": b"1"}, None, None]
    assert [apply("changes", c=b"1"), apply("reset"), apply("live")] == [None, None, {}]
