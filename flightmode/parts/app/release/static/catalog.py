"""Decides which static files a machine serves.  Pure.

Its catalog merges its own files with those of the database nodes.  So it also serves the files of
releases that it never built, and files whose names differ between two nodes' builds of one release.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

KEPT: Final = 5
"""The files of this many releases stay, besides those that are needed."""


@dataclass(frozen=True, slots=True)
class CollectedFolders:
    """What one machine has found in the folders of one release."""

    files: Mapping[str, str]
    missing: tuple[str, ...] = ()
    """The prefixes whose folder the release lacks."""
    outside: tuple[str, ...] = ()
    """The URLs of links that lead out of their folder."""


@dataclass(frozen=True, slots=True)
class StaticRelease:
    """The static files of one release."""

    release: str
    setting: str
    """A digest of the [app.static] with which they were collected."""
    used: int
    """Higher for a release that customers may have seen later."""
    files: Mapping[str, str]
    """The digest of each URL's content."""


@dataclass(frozen=True, slots=True)
class StaticInventory:
    """The content of one machine's store."""

    catalog: tuple[StaticRelease, ...] = ()
    found: Mapping[str, CollectedFolders] = field(default_factory=dict)
    """The releases that it has just collected."""
    objects: frozenset[str] = frozenset()
    """The digests of the files that it has."""


def merge_catalogs(inventories: Sequence[StaticInventory], setting: str, needed: Sequence[str]) -> list[StaticRelease]:
    """Return one catalog for all these inventories.  `needed` are releases that must stay, with the newest last."""
    stored = [entry for inventory in inventories for entry in inventory.catalog]
    available = frozenset[str]().union(*(inventory.objects for inventory in inventories))
    last_used = max((entry.used for entry in stored), default=0)
    ranks = {name: last_used + 1 + index for index, name in enumerate(needed)}
    names = {name for inventory in inventories for name in inventory.found} | {entry.release for entry in stored}
    merged = []
    for name in sorted(names):
        old_entries = [old for old in stored if old.release == name]
        collected = [inventory.found[name] for inventory in inventories if name in inventory.found]
        entry = _merge_release(name, setting, old_entries, collected)
        files = {url: digest for url, digest in entry.files.items() if digest in available}
        merged.append(replace(entry, used=ranks.get(name, entry.used), files=files))
    merged = [entry for entry in merged if entry.setting == setting or entry.release in needed]
    merged.sort(key=lambda entry: -entry.used)
    return [entry for index, entry in enumerate(merged) if index < KEPT or entry.release in needed]


def _merge_release(
    name: str, setting: str, old_entries: Sequence[StaticRelease], collected: Sequence[CollectedFolders]
) -> StaticRelease:
    """Merge one release's files.  For each URL, a newly collected file wins over one in a catalog.

    Files that were collected with an earlier [app.static] are dropped, except under a prefix whose new folder the
    release lacks.
    """
    missing_prefixes = tuple(prefix for folders in collected for prefix in folders.missing)
    with_same_setting = [entry.files for entry in old_entries if entry.setting == setting]
    is_collected = bool(collected or with_same_setting)
    fallbacks = [
        {url: digest for url, digest in entry.files.items() if not is_collected or url.startswith(missing_prefixes)}
        for entry in old_entries
    ]
    files: dict[str, str] = {}
    for source in reversed([*(folders.files for folders in collected), *with_same_setting, *fallbacks]):
        files |= source
    used = max((entry.used for entry in old_entries), default=0)
    return StaticRelease(name, setting if is_collected else old_entries[0].setting, used, files)
