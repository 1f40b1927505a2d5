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
class CollectedFolders:
    """What one machine has found in the folders of one release."""

    files: Mapping[str, str]
    missing: tuple[str, ...] = ()
    """The prefixes whose folder the release lacks."""
    outside: tuple[str, ...] = ()
    """The URLs of links that lead out of their folder."""


@dataclass(frozen=True, slots=True)
class StaticInventory:
    """What one machine has."""

    catalog: tuple[StaticRelease, ...] = ()
    found: Mapping[str, CollectedFolders] = field(default_factory=dict)
    objects: frozenset[str] = frozenset()


def merge_catalogs(inventories: Sequence[StaticInventory], setting: str, needed: Sequence[str]) -> list[StaticRelease]:
    """Return the catalog of these files.  `needed` are releases, with the newest last."""
    stored = [entry for each in inventories for entry in each.catalog]
    available = frozenset[str]().union(*(each.objects for each in inventories))
    last_used = max((each.used for each in stored), default=0)
    ranks = {name: last_used + 1 + at for at, name in enumerate(needed)}
    found = {name for each in inventories for name in each.found}
    merged = []
    for name in sorted(found | {each.release for each in stored}):
        before = [each for each in stored if each.release == name]
        fresh = [each.found[name] for each in inventories if name in each.found]
        entry = _merge_release(name, setting, before, fresh)
        files = {url: digest for url, digest in entry.files.items() if digest in available}
        merged.append(replace(entry, used=ranks.get(name, entry.used), files=files))
    merged = [each for each in merged if each.setting == setting or each.release in needed]
    merged.sort(key=lambda each: -each.used)
    return [each for at, each in enumerate(merged) if at < KEPT or each.release in needed]


def _merge_release(
    name: str, setting: str, before: Sequence[StaticRelease], fresh: Sequence[CollectedFolders]
) -> StaticRelease:
    """Files from an earlier setting go, unless the release lacks the folder of the new one."""
    missing = tuple(prefix for each in fresh for prefix in each.missing)
    same = [each.files for each in before if each.setting == setting]
    is_collected = bool(fresh or same)
    earlier = [
        {url: each.files[url] for url in each.files if not is_collected or url.startswith(missing)} for each in before
    ]
    files: dict[str, str] = {}
    for source in reversed([*(each.files for each in fresh), *same, *earlier]):
        files |= source
    used = max((each.used for each in before), default=0)
    return StaticRelease(name, setting if is_collected else before[0].setting, used, files)
