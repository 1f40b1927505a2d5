"""Looks into the writable layers of this machine's containers: `scan-layers SETTINGS`, which is JSON.

It counts the files that a restart would discard.  If the layers' space runs out, it names the container that has the
most, and restarts it unless that would discard such files.

Debian's Python runs this file, so it imports only the standard library.  It runs as the application's user in the
containers' user namespace, and may only read there.  A container controls all that is below its layer's `diff`, so
that is opened one name at a time, without following a link.  Every user can read the result, so it names no upload
below a directory of its own.
"""

import fcntl
import json
import os
import re
import signal
import stat
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any

MOST_ENTRIES = 100_000
CROWDED_PERCENT = 80
FULL_PERCENT = 95
RESTART_EVERY_S = 600.0
_WALK_S = 3.0
_DEEPEST = 32
_NAMED_DEPTH = 4
"""Deeper directories may have a customer's name."""
_SQLITE = b"SQLite format 3\0"
_NO_DATA_PATHS = ("/etc", "/var/lib/nginx", "/var/lib/logrotate")
_LAYER_NAME = re.compile(r"(\d+)\..*")
_UNIT = re.compile(r"/(flightmode-[^/\n]+\.(?:service|scope))(?:/|$)", re.M)
_LASTING_UNIT = re.compile(r"flightmode-(app|worker-.+)\.service")
"""The units that systemd restarts."""
_NO_LINK = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK


@dataclass(frozen=True)
class ScanSettings:
    """What `provision` fills in."""

    containers_dir: str
    result_file: str
    start_s: float
    """What a container writes until so long after its start, its next start writes again."""
    disposable: list[str]
    no_data: str
    no_data_below: str
    """The patterns of `home_scan.py`, for the names of files and of directories."""


@dataclass(frozen=True)
class ContainerLayer:
    """The layer of a running container."""

    directory: Path
    pid: int
    unit: str
    started_wall_s: float
    """Files that are written later count as data."""


@dataclass(frozen=True)
class _Name:
    path: PurePosixPath
    """As the container sees it."""
    status: os.stat_result
    directory: int
    """The descriptor of its directory, which is open until the walk goes on."""


class LayerWalk:
    """One walk through a layer and its volumes, bounded in entries, depth and time."""

    def __init__(self, layer: ContainerLayer, skips: Callable[[PurePosixPath], bool], most_entries: int) -> None:
        self.is_partial = False
        self._layer = layer
        self._skips = skips
        self._left = most_entries
        self._deadline_s = time.monotonic() + _WALK_S

    def __iter__(self) -> Iterator[_Name]:
        for directory, path in _list_trees(self._layer.directory):
            yield from self._walk(str(directory), None, path)

    def _walk(self, name: str, parent: int | None, path: PurePosixPath) -> Iterator[_Name]:
        if self._skips(path):
            return
        try:
            with _open(name, _NO_LINK | os.O_DIRECTORY, parent) as directory, os.scandir(directory) as listing:
                for entry in listing:
                    self._left -= 1
                    if self._left < 0 or time.monotonic() > self._deadline_s or len(path.parts) > _DEEPEST:
                        self.is_partial = True
                        return
                    with suppress(FileNotFoundError):
                        child = _Name(path / entry.name, entry.stat(follow_symlinks=False), directory)
                        yield child
                        if stat.S_ISDIR(child.status.st_mode):
                            yield from self._walk(entry.name, directory, child.path)
        except OSError as failure:
            self.is_partial |= not isinstance(failure, FileNotFoundError)


@contextmanager
def _open(name: str, flags: int, directory: int | None = None) -> Iterator[int]:
    descriptor = os.open(name, flags, dir_fd=directory)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _list_trees(layer: Path) -> Iterator[tuple[Path, PurePosixPath]]:
    """Yield the directories that the container writes, each with its path inside.  Only podman writes above them."""
    for changes in layer.glob("overlay/*/diff"):
        yield changes, PurePosixPath("/")
    for mount in _read_spec(layer).get("mounts", ()):
        if (source := Path(mount.get("source", ""))).parent.parent == layer / "volumes":
            yield source, PurePosixPath("/", mount["destination"])


def _read_spec(layer: Path) -> dict[str, Any]:
    """Return the container's OCI configuration, or nothing if podman is still writing it."""
    for spec in layer.glob("overlay-containers/*/userdata/config.json"):
        with suppress(OSError, ValueError):
            return dict(json.loads(spec.read_bytes()))
    return {}


def list_layers(area: Path, start_s: float) -> Iterator[ContainerLayer]:
    """Yield the layers that are in use.  `run_image.py` names and locks them, and touches them while they start."""
    for directory in area.iterdir():
        if name := _LAYER_NAME.fullmatch(directory.name):
            with suppress(FileNotFoundError, ProcessLookupError):
                unit = _UNIT.search(Path("/proc", name[1], "cgroup").read_text(errors="replace"))
                if _is_locked(directory):
                    started_wall_s = directory.stat().st_mtime + start_s
                    yield ContainerLayer(directory, int(name[1]), unit[1] if unit else "", started_wall_s)


def _is_locked(directory: Path) -> bool:
    with _open(str(directory), _NO_LINK) as descriptor:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def count_data(layer: ContainerLayer, settings: ScanSettings, most_entries: int = MOST_ENTRIES) -> dict[str, Any]:
    """Return the fields of `LocalFiles`, for the files that look like data and were written after the start."""
    disposable = {*map(PurePosixPath, (*settings.disposable, *_NO_DATA_PATHS))}
    no_data = re.compile(settings.no_data, re.I)
    no_data_below = re.compile(f"{settings.no_data_below}|__pycache__|staticfiles", re.I)

    def skips(path: PurePosixPath) -> bool:
        return bool(no_data_below.fullmatch(path.name)) or not disposable.isdisjoint((path, *path.parents))

    walk = LayerWalk(layer, skips, most_entries)
    sizes = Counter[PurePosixPath]()
    databases = []
    for entry in walk:
        status = entry.status
        if not stat.S_ISREG(status.st_mode) or not status.st_size or status.st_ctime <= layer.started_wall_s:
            continue
        # SQLite may write only its WAL for days.
        path = PurePosixPath(str(entry.path).removesuffix("-wal"))
        if path in disposable or no_data.fullmatch(path.name):
            continue
        if _is_sqlite(path.name, entry.directory):
            databases.append(path)
        elif "/." in str(path):
            continue
        sizes[path] += status.st_size
    example = min(databases) if databases else _name_data(layer, list(sizes))
    return {
        "count": len(sizes),
        "size_bytes": sizes.total(),
        "example": str(example)[:200] if sizes else "",
        "has_sqlite": bool(databases),
        "is_partial": walk.is_partial,
    }


def _name_data(layer: ContainerLayer, files: list[PurePosixPath]) -> PurePosixPath:
    """Return the directory with the most files.  But a user who calls WORKDIR disposable would hide all later files."""
    main_path = _find_main_path(Counter(path.parent for path in files), _NAMED_DEPTH)
    workdir = PurePosixPath(_read_spec(layer.directory).get("process", {}).get("cwd", "/"))
    if not workdir.is_relative_to(main_path):
        return main_path
    depth = len(main_path.parts) + 1
    below = Counter(PurePosixPath(*path.parts[:depth]) for path in sorted(files) if path.is_relative_to(main_path))
    return max(below, key=below.__getitem__, default=main_path)


def _is_sqlite(name: str, directory: int) -> bool:
    with suppress(OSError), _open(name, _NO_LINK, directory) as descriptor:
        return os.read(descriptor, len(_SQLITE)) == _SQLITE
    return False


def _find_main_path(weights: Counter[PurePosixPath], deepest: int) -> PurePosixPath:
    """Descend from the heaviest top directory, for as long as one name has more than half of the weight."""
    parts: tuple[str, ...] = ("/",)
    while len(parts) <= deepest:
        below = Counter[tuple[str, ...]]()
        for path, weight in weights.items():
            if path.parts[: len(parts)] == parts:
                below[path.parts[: len(parts) + 1]] += weight
        heaviest, weight = max(below.items(), key=lambda item: item[1], default=(parts, 0))
        if heaviest == parts or (len(parts) > 1 and 2 * weight <= below.total()):
            break
        parts = heaviest
    return PurePosixPath(*parts)


def measure_used_percent(area: Path) -> int:
    """Return the used share of the blocks or of the inodes, whichever is higher."""
    space = os.statvfs(area)
    free = min(space.f_bavail / space.f_blocks, space.f_favail / space.f_files if space.f_files else 1.0)
    return int(100 * (1 - free))


def find_filler(area: Path, layers: list[ContainerLayer], settings: ScanSettings) -> tuple[dict[str, Any], bool]:
    """Return the fields of `FullLayers`, and whether a restart of that container would free much of the space."""
    space = os.statvfs(area)
    area_bytes = space.f_blocks * space.f_frsize
    # A small file takes the space's share of one inode.
    least_bytes = area_bytes // space.f_files if space.f_files else 0
    filler = {"used_percent": measure_used_percent(area), "pid": 0, "unit": "", "path": "", "size_bytes": 0}
    most_bytes = 0
    would_help = False
    for layer in layers:
        sizes = Counter[PurePosixPath]()
        grown_bytes = 0
        for entry in LayerWalk(layer, lambda _: False, MOST_ENTRIES):
            size_bytes = max(entry.status.st_blocks * 512, least_bytes)
            is_named = re.fullmatch(settings.no_data, entry.path.name, re.I)
            sizes[entry.path if is_named else entry.path.parent] += size_bytes
            grown_bytes += size_bytes if entry.status.st_ctime > layer.started_wall_s else 0
        if sizes.total() > most_bytes:
            most_bytes = sizes.total()
            path = str(_find_main_path(sizes, _NAMED_DEPTH))[:200]
            filler |= {"pid": layer.pid, "unit": layer.unit, "path": path, "size_bytes": most_bytes}
            would_help = grown_bytes > area_bytes / 4
    return filler, would_help


def scan_layers(settings: ScanSettings, last_restart: dict[str, Any] | None, now_s: float) -> dict[str, Any]:
    """Return the result.  If its `restart` is not `last_restart`, that container must be restarted."""
    result: dict[str, Any] = {"at_s": now_s, "files": [], "full": None, "restart": last_restart}
    areas = sorted(Path(settings.containers_dir).glob("layers*"), key=measure_used_percent)
    for area in areas:
        layers = list(list_layers(area, settings.start_s))
        is_crowded = measure_used_percent(area) >= CROWDED_PERCENT
        # The data is counted last, so that it is known as late as possible before a restart.
        filler, would_help = find_filler(area, layers, settings) if is_crowded else (None, False)
        result["full"] = filler or result["full"]
        for layer in layers:
            if not _LASTING_UNIT.fullmatch(layer.unit):
                continue
            files = count_data(layer, settings)
            may_restart = would_help and not files["is_partial"]
            if files["count"]:
                result["files"].append({"pid": layer.pid, "unit": layer.unit, **files})
            elif filler and filler["pid"] == layer.pid and may_restart and _is_restart_due(filler, last_restart, now_s):
                result["restart"] = {"at_s": now_s, **filler}
    result["files"] = sorted(result["files"], key=lambda files: files["unit"])[:5]
    return result


def _is_restart_due(filler: dict[str, Any], last: dict[str, Any] | None, now_s: float) -> bool:
    """A worker that finishes a long task gets no second signal, at which RQ would kill the task."""
    may_repeat = last is None or (now_s - last["at_s"] >= RESTART_EVERY_S and last["pid"] != filler["pid"])
    return filler["used_percent"] >= FULL_PERCENT and may_repeat


def main() -> None:
    """Scan, replace the result, and stop a container that has filled the space.  systemd starts it again."""
    settings = ScanSettings(**json.loads(sys.argv[1]))
    result_file = Path(settings.result_file)
    last_restart = json.loads(result_file.read_bytes())["restart"] if result_file.exists() else None
    result = scan_layers(settings, last_restart, time.clock_gettime(time.CLOCK_BOOTTIME))
    # Written before the signal, so that a crash here can't bypass the limit on restarts.
    draft = result_file.with_suffix(".draft")
    draft.write_text(json.dumps(result))
    draft.replace(result_file)
    if (restart := result["restart"]) is not last_restart:
        sys.stderr.write(f"{restart['unit']} has filled the layers' space in {restart['path']!a}: restarting it\n")
        with suppress(ProcessLookupError):
            os.kill(restart["pid"], signal.SIGTERM)


if __name__ == "__main__":
    main()
