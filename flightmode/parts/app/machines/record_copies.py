"""Decides which deploy record counts: the one in etcd, or one of the copies that the machines keep.  Pure.

The record in etcd counts, unless the owner has written a newer one over SSH, as a rollback without the nodes does.
The owner's computer and the database nodes sign each copy with the order key, which no other machine has.  So it does
not matter from which machine a signed copy is read.

Releases before 0.3.0 stored unsigned copies, and renewing the key invalidates the signatures.  An unsigned copy counts
if a database node has it, or if every machine has it and runs its release.  While there is neither a record in etcd
nor a signed copy, only a deploy settles a disagreement.
"""

import json
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from flightmode.model.app.deploy_record import RELEASE_NAME, DeployRecord
from flightmode.store import codec
from flightmode.store.signatures import is_signed_file, sign_file, strip_signature

_RELEASE: Final = re.compile(RELEASE_NAME)
_SERIALS_PER_S: Final = 1000


@dataclass(frozen=True, slots=True)
class RecordCopy:
    """What one machine has in its file."""

    record: DeployRecord
    is_signed: bool = False
    is_in_dispute: bool = False
    """Whether an older version has found that the machines disagree.  `record` then has only the nodes' release."""


@dataclass(frozen=True, slots=True)
class RecordChoice:
    """The record that counts."""

    record: DeployRecord
    ignored: tuple[str, ...] = ()
    """The machines whose unsigned copy names other releases, and is not known to be outdated."""
    is_disputed: bool = False
    """Whether such a copy may be right, because nothing is signed yet.  Only a deploy settles that."""


def dump_copy(record: DeployRecord, keys: Sequence[str], path: str) -> str:
    """Return the signed text for the file at this path.  The signature covers the path."""
    return sign_file(keys[0], path, codec.dump(record)).decode()


def load_copy(text: str, keys: Sequence[str], path: str) -> RecordCopy:
    """Parse the result of `dump_copy`.  Raises RecordUnreadable, ValueError or RecursionError."""
    content = strip_signature(text.encode())
    record = codec.load(DeployRecord, content)
    fields = json.loads(content)
    if fields.get("is_unconfirmed"):
        confirmed = str(fields.get("confirmed", ""))
        history = (confirmed,) if confirmed else ()
        return RecordCopy(DeployRecord(record.serial, history, drains=record.drains), is_in_dispute=True)
    return RecordCopy(record, is_signed_file(keys, path, text.encode()))


def has_safe_release_names(record: DeployRecord) -> bool:
    """Whether a deploy could have written these release names.  They become part of root's commands."""
    releases = (*record.history, *filter(None, [record.target, record.failed_first]))
    return all(map(_RELEASE.fullmatch, releases))


def choose_record(
    known: DeployRecord | None,
    copies: Mapping[str, RecordCopy],
    running: Mapping[str, str | None],
    nodes: Collection[str],
) -> RecordChoice:
    """Return the newest record that can be trusted.

    `known` is the record in etcd, or the last that this run has saved.  `running` has each machine's release:
    empty if it has none, and None if it has not answered.
    """
    if known is not None and not copies and set(running.values()) == {""}:
        # All machines are new, or [app] was removed from them.  With the old history, a catch-up could
        # start outdated code, and a deploy of that release would skip its migration.
        return RecordChoice(DeployRecord(known.serial, drains=known.drains))
    has_proven_record = known is not None or any(copy.is_signed for copy in copies.values())
    if has_proven_record:
        copies = {name: copy for name, copy in copies.items() if not copy.is_in_dispute}
    trusted = [] if known is None else [known]
    for name, copy in copies.items():
        is_unanimous = all(copies.get(other) == copy and running[other] == copy.record.good for other in running)
        if copy.is_signed or name in nodes:
            trusted.append(copy.record)
        elif is_unanimous:
            trusted.append(replace(copy.record, digests={}))
    newest_copy = _find_newest(copy.record for copy in copies.values())
    if trusted:
        record = _merge_records(trusted)
        doubted = [name for name, copy in copies.items() if copy.record.serial > record.serial]
    else:
        # Only application machines have answered.  None may vouch for an archive, or overrule another.
        record = replace(newest_copy, digests={})
        doubted = list(copies)
    ignored = tuple(
        name
        for name, copy in copies.items()
        if copy.is_in_dispute or (name in doubted and not _name_same_releases(copy.record, record))
    )
    if has_proven_record or not ignored:
        return RecordChoice(record, ignored)
    # The deploy that settles the dispute must end the drains of the machines that were left out.
    return RecordChoice(replace(record, drains=newest_copy.drains), ignored, is_disputed=True)


def choose_serial(record: DeployRecord, begins_at_s: float | None) -> int:
    """Return the serial of the record that follows this one.

    The serial jumps to the clock's time only when a deploy or a rollback begins.  So if two records were written
    independently, that of the later command wins, and a drain or a catch-up overrules nothing.
    """
    if begins_at_s is None:
        return record.serial + 1
    return max(record.serial + _SERIALS_PER_S, int(begins_at_s * _SERIALS_PER_S))


def _find_newest(records: Iterable[DeployRecord]) -> DeployRecord:
    return max(records, key=lambda record: record.serial, default=DeployRecord())


def _merge_records(records: Sequence[DeployRecord]) -> DeployRecord:
    """Return the newest, with the digests of all: an older version drops them when it saves."""
    oldest_first = sorted(records, key=lambda record: record.serial)
    digests = {release: digest for record in oldest_first for release, digest in record.digests.items()}
    return replace(oldest_first[-1], digests=digests)


def _name_same_releases(first: DeployRecord, second: DeployRecord) -> bool:
    return (first.history, first.target) == (second.history, second.target)
