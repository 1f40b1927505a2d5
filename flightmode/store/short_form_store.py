"""Writes the ancestors of a timeline only when they change.  Callers see whole records.

etcd keeps each revision for minutes, and sends it to every member.  So a record that is written
again and again goes there in its short form, and its lists lie at `keys.find_ancestors_key`.

- A transaction that writes a short record also writes its lists, or compares their revision.
- One read returns a record and its lists, so a reader needs no memory and no second call.
- A record that is stored whole is read as it is.
"""

from collections.abc import Awaitable, Callable
from dataclasses import replace

from flightmode.store import keys, short_form
from flightmode.store.port import Compare, Delete, Op, Put, StoreChange, StoreEntry, StoreSnapshot, Txn


class ShortFormStore:
    """Stands between the callers of a store and its stored bytes."""

    def __init__(
        self,
        read: Callable[[str], Awaitable[StoreSnapshot]],
        commit: Callable[[tuple[Compare, ...], tuple[Op, ...]], Awaitable[Txn]],
    ) -> None:
        self._read = read
        self._commit = commit
        self._lists: dict[str, StoreEntry] = {}
        """The lists as last read or written, by the key of their record.  They may be outdated."""

    async def read(self, prefix: str) -> StoreSnapshot:
        stored = await self._read(keys.widen_to_ancestors(prefix))
        self._lists = {key: each for key, each in self._lists.items() if not key.startswith(prefix)}
        entries = {key: x for key, x in stored.entries.items() if key.startswith(prefix) and not keys.is_ancestors(key)}
        for key, entry in entries.items():
            if (place := keys.find_ancestors_key(key)) is not None:
                if place in stored.entries:
                    self._lists[key] = stored.entries[place]
                entries[key] = StoreEntry(key, self._expand_record(key, entry.value), entry.mod_revision)
        return StoreSnapshot(stored.revision, entries)

    async def commit(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> Txn:
        stored: list[Op] = []
        unchanged: list[Compare] = []
        written: dict[str, Put] = {}
        for op in ops:
            if (place := keys.find_ancestors_key(op.key)) is None:
                stored.append(op)
                continue
            (short, lists), known = self._shorten_op(op), self._lists.get(op.key)
            if lists and known is not None and known.value == lists:
                unchanged.append(Compare(place, known.mod_revision))
            elif lists:
                written[op.key] = Put(place, lists)
            elif self._lists.pop(op.key, None) is not None or isinstance(op, Delete):
                stored.append(Delete(place))
            stored.append(short)
        done = await self._commit((*compares, *unchanged), (*written.values(), *stored))
        if done.succeeded:
            self._lists |= {key: StoreEntry(put.key, put.value, done.revision) for key, put in written.items()}
        elif unchanged:
            # Nothing was written.  Only the caller's own comparisons may make it lose.
            for op in ops:
                self._lists.pop(op.key, None)
            return await self.commit(compares, ops)
        return done

    def expand_changes(self, changes: tuple[StoreChange, ...]) -> tuple[StoreChange, ...]:
        """Expand a watch's records.  One with a new history is unreadable until the read for which it wakes."""
        return tuple(
            replace(each, value=self._expand_record(each.key, each.value))
            if each.value is not None and keys.find_ancestors_key(each.key)
            else each
            for each in changes
            if not keys.is_ancestors(each.key)
        )

    def _shorten_op(self, op: Op) -> tuple[Op, bytes]:
        """Return the operation as the store gets it, and the lists that it needs."""
        if isinstance(op, Delete):
            return op, b""
        record, lists = short_form.shorten_record(op.value)
        return Put(op.key, short_form.add_mark(record) if keys.is_member(op.key) else record), lists

    def _expand_record(self, key: str, stored: bytes) -> bytes:
        record, lists = short_form.strip_mark(stored), self._lists.get(key)
        return record if lists is None else short_form.expand_record(record, lists.value)
