"""Builds and parses the messages of etcd's JSON gateway.  Pure.

The gateway uses protobuf's JSON: bytes are base64, 64-bit numbers are strings, and a field with its
zero value is left out.  So "succeeded: false" arrives as *no* field, exactly as in a truncated
answer.  To tell the two apart, a transaction's failure branch reads the compared keys.  An answer
counts as *lost* only if it shows a comparison that doesn't hold (S1).

Source: etcd 3.4 to 3.6, api/etcdserverpb/rpc.proto and mvccpb/kv.proto.
"""

import base64
import binascii
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from flightmode.store.port import Compare, Op, Put, StoreChange, StoreEntry, StoreSnapshot, Txn

Json = dict[str, Any]


class MalformedEtcdAnswer(Exception):
    """An answer that etcd would not give."""


@dataclass(frozen=True, slots=True)
class EtcdHeader:
    """What every answer says about the member that gave it (`ResponseHeader`)."""

    cluster_id: int
    member_id: int
    raft_term: int
    revision: int
    """0 where the answer does not carry one (the cluster RPCs)."""


def read_int_field(of: Json, name: str) -> int:
    """A 64-bit number field; 0 if it was left out."""
    value = of.get(name, 0)
    if isinstance(value, bool) or not isinstance(value, int | str):
        raise MalformedEtcdAnswer(f"{name} is not a number")
    try:
        return int(value)
    except ValueError as error:
        raise MalformedEtcdAnswer(f"{name} is not a number") from error


def read_list_field(of: Json, name: str) -> list[Json]:
    """A repeated message field; empty if it was left out."""
    value = of.get(name, [])
    if not isinstance(value, list) or not all(isinstance(item, dict) for item in value):
        raise MalformedEtcdAnswer(f"{name} is not a list of objects")
    return value


def encode_key(key: str) -> str:
    """A key as base64.  Foreign keys that are not UTF-8 survive the round trip."""
    return base64.b64encode(key.encode(errors="surrogateescape")).decode()


def _read_base64_field(of: Json, name: str) -> bytes:
    value = of.get(name, "")
    if not isinstance(value, str):
        raise MalformedEtcdAnswer(f"{name} is not base64")
    try:
        return base64.b64decode(value, validate=True)
    except binascii.Error as error:
        raise MalformedEtcdAnswer(f"{name} is not base64") from error


def _read_key_field(of: Json) -> str:
    return _read_base64_field(of, "key").decode(errors="surrogateescape")


def prefix_end(prefix: bytes) -> bytes:
    """The first key after all keys that begin with `prefix`; one zero byte means "no end"."""
    head = prefix.rstrip(b"\xff")
    return head[:-1] + bytes([head[-1] + 1]) if head else b"\0"


def key_range(prefix: str) -> Json:
    """The fields that select every key under `prefix`; the empty prefix selects all keys."""
    start = prefix.encode(errors="surrogateescape")
    return {"key": base64.b64encode(start or b"\0").decode(), "range_end": base64.b64encode(prefix_end(start)).decode()}


def parse_header(answer: Json) -> EtcdHeader:
    """Parse the header, which every answer must have."""
    header = answer.get("header")
    if not isinstance(header, dict):
        raise MalformedEtcdAnswer("an answer without a header")
    found = EtcdHeader(
        read_int_field(header, "cluster_id"),
        read_int_field(header, "member_id"),
        read_int_field(header, "raft_term"),
        read_int_field(header, "revision"),
    )
    if not found.cluster_id or not found.member_id or not found.raft_term:
        raise MalformedEtcdAnswer("an answer with an incomplete header")
    return found


# ------------------------------------------------------------------- range


def build_range_request(prefix: str) -> Json:
    """`RangeRequest`: everything under `prefix`, linearizably."""
    return {**key_range(prefix), "serializable": False}


def parse_range_answer(answer: Json) -> StoreSnapshot:
    """Parse the answer to `build_range_request`."""
    revision = parse_header(answer).revision
    rows = read_list_field(answer, "kvs")
    if revision < 1 or answer.get("more") or len(rows) != read_int_field(answer, "count"):
        raise MalformedEtcdAnswer("an incomplete range")
    return StoreSnapshot(revision, {entry.key: entry for entry in map(_parse_entry, rows)})


def _parse_entry(row: Json) -> StoreEntry:
    entry = StoreEntry(_read_key_field(row), _read_base64_field(row, "value"), read_int_field(row, "mod_revision"))
    if not entry.key or entry.mod_revision < 1:
        raise MalformedEtcdAnswer("an incomplete entry")
    return entry


# --------------------------------------------------------------------- txn


def build_txn_request(compares: Sequence[Compare], ops: Sequence[Op]) -> Json:
    """`TxnRequest`; its failure branch reads the compared keys, as the proof of *lost*."""
    return {
        "compare": [
            {
                "key": encode_key(compare.key),
                "target": "MOD",
                "result": "EQUAL",
                "mod_revision": str(compare.mod_revision),
            }
            for compare in compares
        ],
        "success": [_encode_operation(op) for op in ops],
        "failure": [{"request_range": {"key": encode_key(compare.key), "keys_only": True}} for compare in compares],
    }


def _encode_operation(op: Op) -> Json:
    if isinstance(op, Put):
        value = base64.b64encode(op.value).decode()
        return {"request_put": {"key": encode_key(op.key), "value": value}}
    return {"request_delete_range": {"key": encode_key(op.key)}}


def parse_txn_answer(answer: Json, compares: Sequence[Compare], ops: Sequence[Op]) -> Txn:
    """Parse the answer to `build_txn_request`: done, or *lost* with its proof.

    Otherwise raises Malformed.
    """
    revision = parse_header(answer).revision
    succeeded, responses = answer.get("succeeded", False), read_list_field(answer, "responses")
    if revision < 1 or not isinstance(succeeded, bool):
        raise MalformedEtcdAnswer("an incomplete transaction")
    if succeeded and len(responses) == len(ops):
        return Txn(True, revision)
    if not succeeded and _has_revision_mismatch(responses, compares):
        return Txn(False, revision)
    raise MalformedEtcdAnswer("a transaction with an unclear outcome")


def _has_revision_mismatch(responses: Sequence[Json], compares: Sequence[Compare]) -> bool:
    """Whether one of the compared keys has another revision than expected."""
    if len(responses) != len(compares):
        return False
    found = [_parse_key_revision(response) for response in responses]
    return any(compare.mod_revision != at for compare, at in zip(compares, found, strict=True))


def _parse_key_revision(response: Json) -> int:
    inner = response.get("response_range")
    if not isinstance(inner, dict):
        raise MalformedEtcdAnswer("a comparison's key was not read")
    rows = read_list_field(inner, "kvs")
    return read_int_field(rows[0], "mod_revision") if rows else 0


# ------------------------------------------------------------------- watch


def build_watch_request(prefix: str, from_revision: int) -> Json:
    """`WatchCreateRequest`."""
    return {"create_request": {**key_range(prefix), "start_revision": str(from_revision), "progress_notify": True}}


@dataclass(frozen=True, slots=True)
class WatchMessage:
    """One message of a watch stream.

    The header's revision is deliberately no part of it: that of `created` and (before etcd 3.5.8
    and 3.4.25) that of a progress message may be ahead of events that are still to come.
    """

    header: EtcdHeader
    changes: tuple[StoreChange, ...] = ()
    compact_revision: int = 0
    canceled: str | None = None
    """Why etcd ended the watch; None while it goes on."""


def parse_watch_message(message: Json) -> WatchMessage:
    """Parse one line of the stream.  Raises Malformed, also for the error that ends a stream."""
    result = message.get("result")
    if not isinstance(result, dict):
        raise MalformedEtcdAnswer(extract_error_text(message))
    ended = str(result.get("cancel_reason") or "no reason given")
    return WatchMessage(
        parse_header(result),
        tuple(map(_parse_change, read_list_field(result, "events"))),
        read_int_field(result, "compact_revision"),
        ended if result.get("canceled") else None,
    )


def _parse_change(event: Json) -> StoreChange:
    row = event.get("kv")
    kind = event.get("type", "PUT")
    if not isinstance(row, dict) or kind not in ("PUT", "DELETE"):
        raise MalformedEtcdAnswer("an incomplete event")
    entry = _parse_entry(row)
    return StoreChange(entry.key, None if kind == "DELETE" else entry.value, entry.mod_revision)


def extract_error_text(answer: Json) -> str:
    """Extract the message from any of the gateway's three error formats."""
    inner = answer.get("error")
    source = inner if isinstance(inner, dict) else answer
    text = source.get("message") or source.get("error") or "an answer without a result"
    return str(text)


# ------------------------------------------------------------------- as etcd says it


def build_range_answer(header: EtcdHeader, entries: Sequence[StoreEntry]) -> Json:
    """Build an answer that `parse_range_answer` can parse."""
    rows = [_encode_key_value(each.key, each.value, each.mod_revision) for each in entries]
    return {"header": _encode_header(header), "kvs": rows, "count": str(len(rows))}


def build_watch_answer(news: WatchMessage) -> Json:
    """Build an answer that `parse_watch_message` can parse."""
    events = [
        {
            "type": "DELETE" if each.value is None else "PUT",
            "kv": _encode_key_value(each.key, each.value or b"", each.mod_revision),
        }
        for each in news.changes
    ]
    result: Json = {"header": _encode_header(news.header), "events": events}
    if news.compact_revision:
        result["compact_revision"] = str(news.compact_revision)
    if news.canceled is not None:
        result |= {"canceled": True, "cancel_reason": news.canceled}
    return {"result": result}


def _encode_header(header: EtcdHeader) -> Json:
    return {
        "cluster_id": str(header.cluster_id),
        "member_id": str(header.member_id),
        "raft_term": str(header.raft_term),
        "revision": str(header.revision),
    }


def _encode_key_value(key: str, value: bytes, mod_revision: int) -> Json:
    text = base64.b64encode(value).decode()
    return {"key": encode_key(key), "value": text, "mod_revision": str(mod_revision)}
