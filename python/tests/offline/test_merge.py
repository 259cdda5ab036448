"""A transaction's own writes in its scans."""

import random

import pytest

from scatter_client import Entry, RefusedError
from scatter_client._merge import Buffered, Merge, Range, add_to, unwritten
from scatter_client._rows import to_bytes, to_text

# The last two keys have one order as bytes, and the other as strings.
KEYS = [*(b"p/%d" % number for number in range(8)), "p/\U0001f600".encode(), b"p/\xff"]


@pytest.mark.parametrize("keys_only", [False, True])
@pytest.mark.parametrize("reverse", [False, True])
def test_a_merge_equals_a_scan_after_the_writes(reverse: bool, keys_only: bool) -> None:
    chance = random.Random(1)
    for _ in range(500):
        stored = sorted(chance.sample(KEYS, chance.randrange(len(KEYS))), reverse=reverse)
        model, buffered = dict.fromkeys(stored, b"1"), dict[bytes, Buffered]()
        for key in chance.sample(KEYS, chance.randrange(6)):
            write = buffered[key] = chance.choice([None, 0, 5, unwritten(key, b"own")])
            if write is None:
                model.pop(key, None)
            else:
                model[key] = b"%d" % (write + (key in stored)) if isinstance(write, int) else write.value
        limit = chance.choice([None, 1, 2, 5])
        merge = Merge(buffered, limit, reverse, keys_only)
        while not merge.is_done:
            wanted = merge.wanted()
            size = min(wanted or 99, chance.choice([0, 1, 2, 99]))
            page, stored = stored[:size], stored[size:]
            is_last = not stored and chance.random() < 0.5
            merge.feed([Entry(to_text(key), 1, b"" if keys_only else b"1") for key in page], is_last)
            assert merge.is_done or len(page) != wanted
        expected = [(key, b"" if keys_only else model[key]) for key in sorted(model, reverse=reverse)]
        assert [(to_bytes(entry.key), entry.value) for entry in merge.entries] == expected[:limit]


def test_a_missing_bound_ends_with_the_partition() -> None:
    def covered(prefix: bytes | None, start: bytes | None, end: bytes | None) -> list[bytes]:
        return [*filter(Range(prefix, start, end).covers, [b"a/z", b"b", b"b-/a", b"b/a", b"b/m", b"b0", b"c/a"])]

    assert covered(b"b/", None, None) == covered(None, b"b/a", None) == [b"b/a", b"b/m"]
    assert covered(None, None, b"b/m") == [b"b/a"]


@pytest.mark.parametrize("value", [b"", b"x", b" 1", b"1\n", b"1_0", b"9223372036854775807", b"9" * 5000])
def test_an_add_needs_a_64_bit_integer(value: bytes) -> None:
    with pytest.raises(RefusedError, match="add-failed"):
        add_to(value, 1)
