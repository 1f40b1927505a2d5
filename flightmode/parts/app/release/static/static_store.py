"""Keeps the static files of the last releases on one machine.

Root runs this file there with the system's Python, so it imports nothing of Flightmode.

    objects/DIGEST   each content once
    catalog          for each release, the digest of each URL
    served           a link to the tree that nginx serves; its files are hard links to objects

The tree holds only plain files, so no link of the user's project reaches nginx.
"""

import base64
import hashlib
import io
import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO, Any

CATALOG = "catalog"
MOST_NAMES = 500_000
"""For each folder.  A few links to directories can make any number of URLs."""
_DIGEST = re.compile(r"[0-9a-f]{64}")


def collect_releases(store: Path, request: dict[str, Any]) -> dict[str, Any]:
    """Store the files of the target, and of other releases that lack them.  Return what is here."""
    try:
        catalog = read_catalog(store)
    except ValueError:
        # It is damaged.  This deploy builds a new one from the releases and the other machines.
        catalog = []
    known = {entry["release"] for entry in catalog if entry["setting"] == request["setting"]}
    wanted = {*request["needed"], *(entry["release"] for entry in catalog)} - known
    wanted.add(request["target"])
    collected = {}
    for name in sorted(wanted.intersection(request["built"])):
        release = store.parent / "releases" / name
        collected[name] = collect_release(store, release, request["project_link"], request["folders"])
    return {"catalog": catalog, "found": collected, "objects": os.listdir(store / "objects")}


def collect_release(store: Path, release: Path, project_link: str, folders: dict[str, str]) -> dict[str, Any]:
    """Store one release's files.  A release is read-only, so no link changes during this."""
    release = Path(os.path.realpath(release))
    link = release / project_link
    project = Path(os.path.realpath(link)) if link.is_symlink() else release
    image_root = release / ("rootfs" if (release / "rootfs").is_dir() else "files")
    paths = dict[str, Path]()
    missing = list[str]()
    outside = list[str]()
    # A longer prefix comes later, and wins.
    for prefix, name in sorted(folders.items()):
        # Only in an image may the name be absolute.
        folder = Path(os.path.realpath(f"{image_root}{name}" if name.startswith("/") else project / name))
        is_inside = folder.is_relative_to(release) and not project.is_relative_to(folder)
        if not (is_inside and is_free_of_links(folder) and folder.is_dir()):
            missing.append(prefix)
            continue
        for url, path in walk_folder(folder, (folder,), prefix, itertools.count(1)):
            if path is None:
                outside.append(url)
            else:
                paths[url] = path
    digests = add_objects(store, (path.open("rb") for path in paths.values()))
    return {"files": dict(zip(paths, digests, strict=True)), "missing": missing, "outside": outside}


def walk_folder(
    top: Path, trail: tuple[Path, ...], url: str, count: Iterator[int]
) -> Iterator[tuple[str, Path | None]]:
    """Yield each file's URL and real path.  A link out of `top`, or to a dot file, has no path."""
    for child in sorted(trail[-1].iterdir()):
        if next(count) > MOST_NAMES:
            sys.exit(f"{top} has over {MOST_NAMES} static files and folders, if its links are followed")
        if child.name.startswith("."):
            continue
        real = Path(os.path.realpath(child)) if child.is_symlink() else child
        if not real.is_relative_to(top) or any(part[0] == "." for part in real.relative_to(top).parts):
            yield url + child.name, None
        elif child.is_symlink() and not is_free_of_links(real):
            continue
        elif real.is_file():
            yield url + child.name, real
        elif real.is_dir() and real not in trail:
            yield from walk_folder(top, (*trail, real), f"{url}{child.name}/", count)


def is_free_of_links(path: Path) -> bool:
    """Whether the path exists, and no part of it is a link.

    A result of `realpath` may have one.  Before Python 3.13, it stops at a loop, and turns `loop/../link` into `link`.
    """
    try:
        return os.path.realpath(path, strict=True) == str(path)
    except OSError:
        return False


def add_objects(store: Path, sources: Iterable[IO[bytes]]) -> list[str]:
    """Store each content, and return the digests.  An object gets its name after it is synced."""
    digests = []
    # PostgreSQL may use the same disk.
    room_bytes = shutil.disk_usage(store).free // 2
    with tempfile.TemporaryDirectory(dir=store, prefix="incoming.") as room:
        for source in sources:
            with source:
                hashed = hashlib.sha256()
                while block := source.read(2**20):
                    hashed.update(block)
                digests.append(digest := hashed.hexdigest())
                if not (store / "objects" / digest).exists() and not Path(room, digest).exists():
                    room_bytes -= source.tell()
                    if room_bytes < 0:
                        sys.exit("the static files would take more than half of the disk's free space")
                    source.seek(0)
                    with Path(room, digest).open("wb") as draft:
                        shutil.copyfileobj(source, draft)
        if drafts := list(Path(room).iterdir()):
            for path in drafts:
                # nginx makes the ETag from the time and the size.  So it follows the content, and
                # is the same on all machines.
                os.utime(path, (1 + int(path.name[:8], 16) % 1_700_000_000,) * 2)
            sync_disk(store)
            for path in drafts:
                path.rename(store / "objects" / path.name)
    return digests


def pack_objects(store: Path, digests: Iterable[str]) -> bytes:
    """Return these objects as an archive."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz", compresslevel=1) as archive:
        for digest in digests:
            archive.add(object_path(store, digest), digest)
    return packed.getvalue()


def unpack_objects(store: Path, packed: bytes) -> None:
    """Store the objects of an archive, each under the digest of what has arrived."""
    with tarfile.open(fileobj=io.BytesIO(packed), mode="r:gz") as archive:
        add_objects(store, filter(None, map(archive.extractfile, archive)))


def install_catalog(store: Path, digest: str) -> None:
    """Make this object the catalog, serve its files, and delete all others."""
    text = object_path(store, digest).read_bytes()
    catalog = json.loads(text)
    publish_files(store, catalog)
    object_path(store, digest).replace(store / CATALOG)
    sync_disk(store)
    used = {file_digest for entry in catalog for file_digest in entry["files"].values()}
    for path in (store / "objects").iterdir():
        if path.name not in used:
            path.unlink()
    for path in store.glob("incoming.*"):
        shutil.rmtree(path)


def publish_files(store: Path, catalog: list[dict[str, Any]]) -> None:
    """Build a new tree, and switch to it in one step, unless the served one is right.

    The machine's current release wins a URL, and otherwise the release that was used last.  The
    tree before stays, because nginx may be in the middle of a look-up there.
    """
    current = os.path.basename(os.path.realpath(store.parent / "current"))
    served = store / "served"
    files = dict[str, str]()
    for entry in sorted(catalog, key=lambda entry: (entry["release"] != current, -entry["used"])):
        for url, digest in entry["files"].items():
            if not url.startswith("/") or "/." in url:
                sys.exit(f"the catalog of static files has the URL {url!r}")
            files.setdefault(url, digest)
    if is_published(store, files):
        return
    tree = store / ("tree.b" if os.path.realpath(served).endswith(".a") else "tree.a")
    if tree.exists():
        shutil.rmtree(tree)
    tree.mkdir()
    for url, digest in files.items():
        path = tree / url.lstrip("/")
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            os.link(object_path(store, digest), path)
        except (FileExistsError, NotADirectoryError):
            continue  # This name is a file in one release, and a folder in another.
    draft = store / "served.new"
    draft.unlink(missing_ok=True)
    draft.symlink_to(tree.name)
    sync_disk(store)
    draft.replace(served)


def is_published(store: Path, files: dict[str, str]) -> bool:
    """Whether the served tree has just these URLs, each as a hard link to its object."""
    served = str(store / "served")
    digests = {entry.stat().st_ino: entry.name for entry in os.scandir(store / "objects")}
    paths = (f"{folder}/{name}" for folder, _, names in os.walk(served) for name in names)
    published = {path.removeprefix(served): digests.get(os.lstat(path).st_ino) for path in paths}
    return os.path.isdir(served) and published == files


def read_catalog(store: Path) -> list[dict[str, Any]]:
    """Return the installed catalog, or an empty one."""
    return json.loads((store / CATALOG).read_bytes()) if (store / CATALOG).exists() else []


def object_path(store: Path, digest: str) -> Path:
    """Return an object's path.  The digest may come from another machine."""
    if not _DIGEST.fullmatch(digest):
        sys.exit(f"{digest!r} is no digest of a static file")
    return store / "objects" / digest


def sync_disk(store: Path) -> None:
    """Write the file system to its disk.  That is faster than to sync thousands of files."""
    subprocess.run(["sync", "-f", str(store)], check=True)


def run_subcommand(store: Path, verb: str, argument: str = "") -> None:
    """Carry out one request of a deploy."""
    os.umask(0o022)
    (store / "objects").mkdir(parents=True, exist_ok=True)
    if verb == "collect":
        print(json.dumps(collect_releases(store, json.loads(argument))))
    elif verb == "pack":
        print(base64.b64encode(pack_objects(store, sys.stdin.read().split())).decode())
    elif verb == "unpack":
        unpack_objects(store, sys.stdin.buffer.read())
    elif verb == "add":
        add_objects(store, [io.BytesIO(sys.stdin.buffer.read())])
    elif verb == "install":
        install_catalog(store, argument)
    else:
        publish_files(store, read_catalog(store))
        sync_disk(store)


if __name__ == "__main__":
    try:
        run_subcommand(Path(sys.argv[1]), *sys.argv[2:])
    except OSError as failure:
        sys.exit(f"the static files can't be stored: {failure}")
