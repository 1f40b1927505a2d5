"""Shortens the journal: the timeline history is written once, not in every line.

After 300 changes of leader, the history has 300 switches, and each line would hold it several
times. So a separate line holds the history under a mark, and later lines refer to that mark.
"""

import json
from hashlib import sha256
from typing import Any, Final

from flightmode.store import codec

_MARK: Final = "told_as"
_ANCESTORS: Final = "ancestors"
_FEW: Final = 2
"""A history with at most this many switches stays in its line: a mark would save nothing."""


class HistoryDeduplicator:
    """Replaces timeline histories with marks in one journal file, and restores them on reading."""

    def __init__(self) -> None:
        self._told: dict[str, list[Any]] = {}

    def encode_record(self, value: object) -> list[bytes]:
        """Encode a record as lines: first each history that the file lacks, then the record."""
        news: list[dict[str, Any]] = []
        record = self._replace_histories(codec.to_data(value), news)
        return [codec.dump_data(each) for each in (*news, record)]

    def _replace_histories(self, data: Any, news: list[dict[str, Any]]) -> Any:
        if isinstance(data, list | tuple):
            return [self._replace_histories(each, news) for each in data]
        if not isinstance(data, dict):
            return data
        told = {key: each if key == _ANCESTORS else self._replace_histories(each, news) for key, each in data.items()}
        switches = told.get(_ANCESTORS)
        if isinstance(switches, list | tuple) and len(switches) > _FEW:
            mark = sha256(json.dumps(switches).encode()).hexdigest()[:12]
            if mark not in self._told:
                self._told[mark] = list(switches)
                news.append({_MARK: mark, _ANCESTORS: switches})
            told[_ANCESTORS] = mark
        return told

    def decode_record[T](self, kind: type[T], data: Any) -> T | None:
        """Decode the record in one parsed line.  Raises RecordUnreadable.

        Returns None if the line only defines a history, or refers to a mark that is not defined.
        """
        if isinstance(data, dict) and _MARK in data:
            self._told[data[_MARK]] = data[_ANCESTORS]
            return None
        try:
            return codec.from_data(kind, self._restore_histories(data))
        except KeyError:
            return None

    def _restore_histories(self, data: Any) -> Any:
        if isinstance(data, list):
            return [self._restore_histories(each) for each in data]
        if not isinstance(data, dict):
            return data
        whole = {key: self._restore_histories(each) for key, each in data.items()}
        if isinstance(whole.get(_ANCESTORS), str):
            whole[_ANCESTORS] = self._told[whole[_ANCESTORS]]
        return whole
