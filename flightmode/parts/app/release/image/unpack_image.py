"""Unpacks an image into a release's directory.  Its argument is an `Unpacking` as JSON.

Debian's Python runs this file as the application's user, in a sandbox that can write only that directory.  So a link
or a device file in the image can't reach anything outside it.  This file imports only the standard library.
"""

import hashlib
import json
import os
import pwd
import shutil
import subprocess
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

_GZIP = b"\x1f\x8b"
_ZSTD = b"\x28\xb5\x2f\xfd"
_OCI = "application/vnd.oci.image"
_WATCH_INTERVAL_S = 0.02
_MOST_LINKS = 40
_SPARE_INODES_SHARE = 0.1


@dataclass(frozen=True)
class Unpacking:
    """What to unpack, and what the machine needs in the result."""

    description_file: str
    chunks_dir: str
    architectures: dict[str, str]
    """The OCI name for each answer of `uname -m`."""
    spare_share: float
    """The fraction of the disk that must stay free."""
    spare_range_bytes: list[int]
    """The lower and upper limit for that free space."""
    rootfs: str
    """The name of the directory that gets the image's files."""
    project_link: str
    """The name of the link to the image's WORKDIR."""
    home: str
    directories: list[str]
    """The directories that `enter_image.py` needs as mount points."""
    files: list[str]
    """The files that it needs as mount points."""


def watch_disk(unpacking: Unpacking) -> None:
    """End this process before the disk is too full for a database.  systemd then ends the unit's other processes.

    The space can't be checked beforehand, because a layer's compressed size does not tell the size of its files.
    """
    least_bytes, most_bytes = unpacking.spare_range_bytes
    while True:
        disk = os.statvfs(".")
        share_bytes = disk.f_blocks * disk.f_frsize * unpacking.spare_share
        spare_bytes = min(max(share_bytes, least_bytes), most_bytes)
        lacks_space = disk.f_bavail * disk.f_frsize < spare_bytes
        lacks_inodes = disk.f_favail < disk.f_files * _SPARE_INODES_SHARE
        if lacks_space or lacks_inodes:
            print(f"the image does not fit: {spare_bytes / 10**6:.0f} MB, and a tenth of the inodes, must stay free")
            sys.stdout.flush()
            os._exit(1)
        time.sleep(_WATCH_INTERVAL_S)


def write_layout(layout: Path, image: dict[str, Any], chunks_dir: Path) -> None:
    """Write the image as an OCI layout, which is what umoci reads."""
    blobs = layout / "blobs" / "sha256"
    blobs.mkdir(parents=True)

    def add_blob(file: Path, media_type: str) -> dict[str, Any]:
        with file.open("rb") as content:
            digest = hashlib.file_digest(content, "sha256").hexdigest()
        size = file.stat().st_size
        file.rename(blobs / digest)
        return {"mediaType": f"{_OCI}.{media_type}", "digest": f"sha256:{digest}", "size": size}

    def add_json(content: dict[str, Any], media_type: str) -> dict[str, Any]:
        (layout / "draft").write_text(json.dumps(content))
        return add_blob(layout / "draft", media_type)

    layers = []
    for layer in image["layers"]:
        is_gzip = _join_chunks([chunks_dir / digest for digest in layer["chunks"]], layout / "draft")
        layers.append(add_blob(layout / "draft", "layer.v1.tar+gzip" if is_gzip else "layer.v1.tar"))
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{layer['diff_id']}" for layer in image["layers"]]}
    config = add_json({"architecture": image["architecture"], "os": "linux", "rootfs": rootfs}, "config.v1+json")
    manifest = add_json({"schemaVersion": 2, "config": config, "layers": layers}, "manifest.v1+json")
    manifest["annotations"] = {"org.opencontainers.image.ref.name": "release"}
    (layout / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [manifest]}))
    (layout / "oci-layout").write_text(json.dumps({"imageLayoutVersion": "1.0.0"}))


def _join_chunks(chunks: list[Path], layer: Path) -> bool:
    """Write one layer, and return whether it is compressed with gzip.

    A zstd layer is decompressed, because Debian 12's umoci can't read it.
    """
    with layer.open("wb") as joined:
        for chunk in chunks:
            with chunk.open("rb") as content:
                shutil.copyfileobj(content, joined)
    with layer.open("rb") as joined:
        magic = joined.read(len(_ZSTD))
    if magic == _ZSTD:
        compressed = layer.rename(layer.with_suffix(".zst"))
        subprocess.run(["zstd", "--quiet", "--decompress", "--rm", compressed, "-o", layer], check=True)
    return magic.startswith(_GZIP)


def resolve_in_image(rootfs: Path, path: str) -> Path:
    """Return the machine's path for a path of the image.  Links are resolved as if `rootfs` were the root."""
    remaining = path.split("/")
    resolved = rootfs
    links = 0
    while remaining:
        name = remaining.pop(0)
        if name == "..":
            resolved = rootfs if resolved == rootfs else resolved.parent
        elif (resolved / name).is_symlink():
            links += 1
            if links > _MOST_LINKS:
                sys.exit(f"{path} in the image is a loop of links")
            target = os.readlink(resolved / name)
            remaining = [*target.split("/"), *remaining]
            resolved = rootfs if target.startswith("/") else resolved
        else:
            resolved /= name
    return resolved


def make_directory(rootfs: Path, path: Path) -> None:
    """Make a directory and its parents.  A link or a file with the name of one of them is replaced."""
    directory = rootfs
    for name in path.relative_to(rootfs).parts:
        directory /= name
        if directory.is_symlink() or not directory.is_dir():
            directory.unlink(missing_ok=True)
            directory.mkdir()


def replace_file(rootfs: Path, path: str, content: bytes) -> None:
    """Make a plain file, in place of a link or another file."""
    file = rootfs / path.lstrip("/")
    make_directory(rootfs, file.parent)
    file.unlink(missing_ok=True)
    file.write_bytes(content)


def add_user(rootfs: Path, home: str) -> None:
    """Add the application's user to the image's /etc/passwd and /etc/group.  Many programs look up their user."""
    user = pwd.getpwuid(os.getuid())
    lines = {
        "/etc/passwd": f"{user.pw_name}:x:{user.pw_uid}:{user.pw_gid}::{home}:/bin/sh\n",
        "/etc/group": f"{user.pw_name}:x:{user.pw_gid}:\n",
    }
    for path, line in lines.items():
        file = resolve_in_image(rootfs, path)
        # The new line comes first, so that it is the one found if the image already uses that ID.
        replace_file(rootfs, path, line.encode() + (file.read_bytes() if file.is_file() else b""))


def unpack(unpacking: Unpacking) -> None:
    """Unpack into the current directory."""
    image = json.loads(Path(unpacking.description_file).read_bytes())
    needed = unpacking.architectures.get(os.uname().machine)
    if image["architecture"] != needed:
        text = f"the image is for {image['architecture']}, and this machine needs {needed}."
        sys.exit(f'{text} Set `platform = "linux/{needed}"` in [app.image]')
    release = Path.cwd()
    rootfs = release / unpacking.rootfs
    layout = release / "layout"
    write_layout(layout, image, Path(unpacking.chunks_dir))
    subprocess.run(
        ["umoci", "--log=error", "raw", "unpack", "--rootless", "--image=layout:release", rootfs], check=True
    )
    shutil.rmtree(layout)
    # An image may have directories of mode 0555 and files of mode 0.  Root can use those, but this user can't.
    subprocess.run(["chmod", "-R", "u+rwX", rootfs], check=True)
    for path in (*unpacking.directories, unpacking.home):
        make_directory(rootfs, rootfs / path.lstrip("/"))
    for path in unpacking.files:
        replace_file(rootfs, path, b"")
    add_user(rootfs, unpacking.home)
    workdir = resolve_in_image(rootfs, image.get("workdir") or "/")
    make_directory(rootfs, workdir)
    (release / unpacking.project_link).symlink_to(workdir.relative_to(release))


def main() -> None:
    unpacking = Unpacking(**json.loads(sys.argv[1]))
    threading.Thread(target=watch_disk, args=(unpacking,), daemon=True).start()
    try:
        unpack(unpacking)
    except subprocess.CalledProcessError as failure:
        sys.exit(f"the image can't be unpacked: {failure.cmd[0]} has failed (exit status {failure.returncode})")
    except OSError as failure:
        sys.exit(f"the image can't be unpacked: {failure}")


if __name__ == "__main__":
    main()
