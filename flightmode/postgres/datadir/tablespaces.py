"""Tablespaces: parts of a database outside of its data directory.

A copy never shares one with the data that it stands beside (I10), so each copy has a directory of
its own inside the tablespace's, next to PostgreSQL's.  Only links in the data directory name it.
"""

import os
import re
import secrets
import shutil
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import files

_LINKS: Final = "pg_tblspc"
_OURS: Final = re.compile(r"/flightmode-[0-9a-f]{16}$")


def links(data_dir: Path) -> dict[str, Path]:
    """The place of each tablespace, by its number."""
    room = data_dir / _LINKS
    found = sorted(room.iterdir()) if room.is_dir() else ()
    return {each.name: each.readlink() for each in found if each.is_symlink()}


def places(data_dir: Path, theirs: Iterable[str]) -> Mapping[str, str]:
    """Where a copy puts each: by the place that it has on the machine of the original.

    On the same disk, if this machine has that directory; else beside the data directory.
    """
    name, found = f"flightmode-{secrets.token_hex(8)}", {}
    for number, each in enumerate(sorted(theirs)):
        home = Path(_OURS.sub("", each))
        if not (home.is_dir() and os.access(home, os.W_OK | os.X_OK)):
            home = data_dir.with_name(f"{data_dir.name}.spaces") / str(number)
        found[each] = str(home / name)
    return found


def made_since(data_dir: Path, restored: Path, wall_s: float | None) -> tuple[Path, ...]:
    """Places that recovery up to that moment (None: the newest) would write into.

    A tablespace that was made after the backup is made again by the WAL, where it was: among the
    data that are there now.  That of a copy has another place, and its link is younger.
    """
    known = links(restored)
    rooms = data_dir.parent.glob(f"{data_dir.name}*/{_LINKS}")
    found = (each for room in rooms if room.parent != restored for each in room.iterdir())
    return tuple(
        each.readlink()
        for each in found
        if each.is_symlink()
        and each.name not in known
        and (wall_s is None or each.lstat().st_mtime <= wall_s)
    )


def move(config: PostgresConfig, restored: Path, data_dir: Path) -> None:
    """Put those of restored data, whose server is stopped, beside the data directory for good."""
    for number, place in links(restored).items():
        home = data_dir.with_name(f"{data_dir.name}.spaces") / number
        home.mkdir(mode=0o700, parents=True, exist_ok=True)
        for each in (home.parent, home):
            files.own(config, each)
        settled = home / f"flightmode-{secrets.token_hex(8)}"
        link = restored / _LINKS / number
        place.rename(settled)
        link.unlink()
        link.symlink_to(settled)
        files.sync_directory(home)
        files.sync_directory(link.parent)


def _begun(data_dir: Path) -> Path:
    """Names what a copy is being put into.  Its links come last, so a half-made one has none."""
    return data_dir.with_name(f"{data_dir.name}.clone.spaces")


def begin(config: PostgresConfig, theirs: Iterable[str]) -> Mapping[str, str]:
    """`places`, written down; what a copy that was cut off has left is removed."""
    end(config.data_dir)
    found = places(config.data_dir, theirs)
    if found:
        files.write(config, _begun(config.data_dir), "\n".join(found.values()))
    return found


def end(data_dir: Path) -> None:
    """Forget the copy: what no data directory here has a link to was never finished."""
    begun = _begun(data_dir)
    if not begun.exists():
        return
    rooms = data_dir.parent.glob(f"{data_dir.name}*/{_LINKS}")
    used = {str(place) for room in rooms for place in links(room.parent).values()}
    for place in begun.read_text().splitlines():
        if place not in used:
            shutil.rmtree(place, ignore_errors=True)
    files.remove(begun)
