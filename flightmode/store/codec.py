"""Converts the model's values to and from versioned JSON, for the store and the journal.

Every record is one JSON object with its version in `v`.  A reader ignores unknown fields and uses
defaults for missing ones, so that nodes of neighbouring versions understand each other during an
upgrade.  So a new field of a stored type must have a default.  A member of a union has its class's
name in `_type`.  A WAL position is written as PostgreSQL prints it.
"""

import json
import operator
import sys
from collections.abc import Callable
from enum import StrEnum
from functools import cache, lru_cache
from typing import TYPE_CHECKING, Any, Final, get_args, get_origin

from cattrs import BaseConverter, Converter

from flightmode.errors import PostgresError, RecordUnreadable
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory

if TYPE_CHECKING:
    from flightmode.store.port import StoreSnapshot

VERSION: Final = 1
"""Raised when the meaning of a field changes; a new field with a default does not need it."""

TAG: Final = "_type"
_VERSION_KEY: Final = "v"
_SHORT_BYTES: Final = 4096
"""Records up to this size are cached.
The store's are shorter; a journal's are longer, and read only once."""

_JSON: Final = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False)


def dump(value: object) -> bytes:
    """Encode a value as compact JSON, in the order of its fields."""
    return dump_data(to_data(value))


def dump_without_defaults(value: object) -> bytes:
    """Like `dump`, for a record that crosses the network each second.

    A reader fills in its own defaults.  So no release may change a default of such a record.
    """
    return dump_data(_build_converter(omits_defaults=True).unstructure(value))


def dump_data(data: dict[str, Any]) -> bytes:
    """Encode the result of `to_data`."""
    return _encode_compact_json({_VERSION_KEY: VERSION, **data})


def load[T](kind: type[T], record: bytes | str) -> T:
    """Decode a record as a `kind`.  Raises RecordUnreadable."""
    short = len(record) <= _SHORT_BYTES
    any_kind: Any = kind
    value: T = (_loaded_before if short else _decode_record)(any_kind, record)
    return value


def _decode_record(kind: Any, record: bytes | str) -> Any:
    try:
        data = json.loads(record)
    except ValueError as wrong:
        raise RecordUnreadable(f"a {kind.__name__} is not JSON: {wrong}") from None
    return from_data(kind, data)


def load_if_readable[T](kind: type[T], record: bytes | str) -> T | None:
    """Decode a record, or return None if this version can't read it, as when a newer one wrote it.

    Use it only for records that a node can do without.  The cluster's state is not one of them.
    """
    try:
        return load(kind, record)
    except RecordUnreadable:
        return None


def load_from_snapshot[T](kind: type[T], taken: StoreSnapshot, key: str) -> T | None:
    """Like `load_if_readable`, for the record under `key`.  Also returns None if the key is missing."""
    entry = taken.entries.get(key)
    return None if entry is None else load_if_readable(kind, entry.value)


# Decode a record only once, however often it is read.
# Values are frozen, so readers can share them.
_loaded_before = lru_cache(maxsize=64)(_decode_record)


def to_data(value: object) -> dict[str, Any]:
    """A dataclass as plain JSON values (dicts, lists, strings, numbers, None)."""
    data: dict[str, Any] = _CONVERTER.unstructure(value)
    return data


def from_data[T](kind: type[T], data: object) -> T:
    """The opposite of `to_data`.  Raises RecordUnreadable."""
    if not isinstance(data, dict):
        raise RecordUnreadable(f"a {kind.__name__} is not an object: {_truncate_repr(data)}")
    try:
        return _CONVERTER.structure(data, kind)
    except (ValueError, TypeError, KeyError, PostgresError) as wrong:
        newer = _describe_newer_version(data)
        raise RecordUnreadable(f"not a {kind.__name__}{newer}: {wrong!r}: {_truncate_repr(data)}") from None


def _describe_newer_version(data: dict[str, Any]) -> str:
    version = data.get(_VERSION_KEY, VERSION)
    known = isinstance(version, int) and version <= VERSION
    return "" if known else f" of version {VERSION} (the record has version {version})"


def _encode_compact_json(data: dict[str, Any]) -> bytes:
    return _JSON.encode(data).encode()


def _truncate_repr(data: object) -> str:
    text = repr(data)
    return text if len(text) <= 200 else f"{text[:200]}…"


# ------------------------------------------------------------------------- the converter


Hook = Callable[[Any, Any], Any]


def _make_exact_type_hook(kind: type) -> Hook:
    """Return a hook that accepts only this exact type, and never converts from a string.

    It is also called for subclasses of `kind`, which here are enumerations.
    """

    def structure(value: object, target: type) -> object:
        if type(value) is not kind:
            raise TypeError(f"{_truncate_repr(value)} instead of {kind.__name__}")
        return value if target is kind else target(value)

    return structure


def _parse_float(value: object, _: object) -> float:
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise TypeError(f"{_truncate_repr(value)} instead of a number")
    return float(value)


def _parse_lsn(value: object, _: object) -> Lsn:
    if not isinstance(value, str):
        raise TypeError(f"{_truncate_repr(value)} instead of a WAL position")
    return Lsn.parse(value)


def _is_tuple(kind: Any) -> bool:
    return get_origin(kind) is tuple


def _make_tuple_hook(kind: Any, converter: BaseConverter) -> Hook:
    """Return a hook for `tuple[T, ...]` or `tuple[A, B]`.  It accepts a list, but not a string."""
    kinds = get_args(kind)
    hooks = [converter.get_structure_hook(each) for each in kinds if each is not Ellipsis]
    any_length = Ellipsis in kinds

    def structure(value: object, _: object) -> tuple[Any, ...]:
        if not isinstance(value, (list, tuple)):
            raise TypeError(f"{_truncate_repr(value)} instead of a list")
        if any_length:
            return tuple(hooks[0](each, kinds[0]) for each in value)
        return tuple(hook(each, kind) for hook, each, kind in zip(hooks, value, kinds, strict=True))

    return structure


def _is_action(kind: Any) -> bool:
    """Whether it is the union `Action`.  Its module and hooks take megabytes, which most processes can do without."""
    actions = sys.modules.get("flightmode.model.cluster.action")
    return actions is not None and kind == actions.Action


def _make_action_reader(union: Any, converter: BaseConverter) -> Hook:
    readers = {kind.__name__: (converter.get_structure_hook(kind), kind) for kind in get_args(union)}

    def structure(data: dict[str, Any], _: object) -> object:
        read, kind = readers[data[TAG]]
        return read(data, kind)

    return structure


def _make_action_writer(union: Any, converter: BaseConverter) -> Callable[[Any], dict[str, Any]]:
    writers = {kind: converter.get_unstructure_hook(kind) for kind in get_args(union)}
    return lambda action: {**writers[type(action)](action), TAG: type(action).__name__}


@lru_cache(maxsize=8)
def _share_history(history: TimelineHistory) -> TimelineHistory:
    """Return one object for equal histories.  An agent holds hundreds of records, and each failover lengthens all."""
    return history


@cache
def _build_converter(*, omits_defaults: bool = False) -> BaseConverter:
    converter = Converter(detailed_validation=False, omit_if_default=omits_defaults)
    # A field that admits a newer release's words is a `str`, and may hold one of our enums.
    converter.register_unstructure_hook(str, lambda text: getattr(text, "value", text))
    hooks = {
        str: _make_exact_type_hook(str),
        int: _make_exact_type_hook(int),
        bool: _make_exact_type_hook(bool),
        float: _parse_float,
    }
    for kind, hook in {**hooks, Lsn: _parse_lsn}.items():
        converter.register_structure_hook(kind, hook)
    converter.register_structure_hook_factory(_is_tuple)(_make_tuple_hook)
    read_history = converter.get_structure_hook(TimelineHistory)
    converter.register_structure_hook(TimelineHistory, lambda data, kind: _share_history(read_history(data, kind)))
    converter.register_unstructure_hook(Lsn, str)
    converter.register_unstructure_hook(StrEnum, operator.attrgetter("value"))
    converter.register_structure_hook_factory(_is_action)(_make_action_reader)
    converter.register_unstructure_hook_factory(_is_action)(_make_action_writer)
    return converter


_CONVERTER: Final = _build_converter()
