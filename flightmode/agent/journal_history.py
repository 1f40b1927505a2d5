"""Shortens the journal: the timeline history is written once, not in every line.

After 300 changes of leader, the history has 300 switches, and each line would hold it several
times. So a separate line holds the history under a mark, and later lines refer to that mark.
"""

import json
from hashlib import sha256
from typing import Any, Final, TypeVar

from flightmode.store import codec

_MARK: Final = "told_as"
_ANCESTORS: Final = "ancestors"
_FEW: Final = 2
"""How many switches are no longer than a mark."""

T = TypeVar("T")


class Abridged:
    """Tracks what the earlier lines of one journal file already contain."""

    def __init__(self) -> None:
        self._told: dict[str, list[Any]] = {}

    def lines(self, value: object) -> list[bytes]:
        """The record, after what it needs and the file does not have yet."""
        news: list[dict[str, Any]] = []
        record = self._without(codec.to_data(value), news)
        return [codec.dump_data(each) for each in (*news, record)]

    def _without(self, data: Any, news: list[dict[str, Any]]) -> Any:
        if isinstance(data, list | tuple):
            return [self._without(each, news) for each in data]
        if not isinstance(data, dict):
            return data
        told = {
            key: each if key == _ANCESTORS else self._without(each, news)
            for key, each in data.items()
        }
        switches = told.get(_ANCESTORS)
        if isinstance(switches, list | tuple) and len(switches) > _FEW:
            mark = sha256(json.dumps(switches).encode()).hexdigest()[:12]
            if mark not in self._told:
                self._told[mark] = list(switches)
                news.append({_MARK: mark, _ANCESTORS: switches})
            told[_ANCESTORS] = mark
        return told

    def read(self, kind: type[T], data: Any) -> T | None:
        """The record of a line; None: it tells what later lines need, or lacks what an earlier one
        has told.  Raises RecordUnreadable."""
        if isinstance(data, dict) and _MARK in data:
            self._told[data[_MARK]] = data[_ANCESTORS]
            return None
        try:
            return codec.from_data(kind, self._whole(data))
        except KeyError:
            return None

    def _whole(self, data: Any) -> Any:
        if isinstance(data, list):
            return [self._whole(each) for each in data]
        if not isinstance(data, dict):
            return data
        whole = {key: self._whole(each) for key, each in data.items()}
        if isinstance(whole.get(_ANCESTORS), str):
            whole[_ANCESTORS] = self._told[whole[_ANCESTORS]]
        return whole
