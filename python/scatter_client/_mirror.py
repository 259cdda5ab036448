"""A copy of a prefix, built from the events of a watch."""

from ._watch import Event


class Mirror:
    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self._state: dict[str, bytes] = {}
        self._is_complete = False

    def apply(self, event: Event) -> dict[str, bytes] | None:
        """Returns the state if the event completes it, or changes a complete one."""
        if event.kind == "reset":
            self._state, self._is_complete = {}, False
        for key, _, value in event.changes:
            if value is None:
                self._state.pop(key.removeprefix(self._prefix), None)
            else:
                self._state[key.removeprefix(self._prefix)] = value
        if event.changes if self._is_complete else event.kind == "live":
            self._is_complete = True
            return dict(sorted(self._state.items()))
        return None
