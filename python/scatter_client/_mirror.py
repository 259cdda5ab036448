"""A copy of a prefix, built from the events of a watch with `whole`."""

from ._state import Draft, MirrorState
from ._watch import Event


class Mirror:
    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self._draft, self._has_news = Draft(), True

    def apply(self, event: Event) -> MirrorState | None:
        """Returns the state if it has changed, and the event says that it contains only whole transactions."""
        if event.kind == "reset":
            self._draft, self._has_news = Draft(), True
        for key, _, value in event.changes:
            self._draft.set(key.removeprefix(self._prefix), value)
            self._has_news = True
        if self._has_news and event.kind in ("live", "whole"):
            self._has_news = False
            return self._draft.publish()
        return None
