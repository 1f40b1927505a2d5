"""Loads a release's image, copies folders out of it, or prunes the store.  Arguments: a verb, and `Loading` as JSON.

Debian's Python runs this file in the release's directory, through `run-image store`.  So podman unpacks the layers as
the application's user, in a sandbox that can write only the store and that directory.  This file imports only the
standard library.

The verb `build` runs the command in the further arguments, with the same bound on the disk as a load.  That command
needs the application's variables, so this verb is not started through `run-image store`.
"""

import hashlib
import json
import os
import posixpath
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

_SUFFIXES = {b"\x1f\x8b": "+gzip", b"\x28\xb5": "+zstd"}
"""The end of a layer's media type, by its first bytes."""
_OCI = "application/vnd.oci.image"
_REPOSITORY = "localhost/release"
_SHELLS = ("/bin/bash", "/usr/local/bin/bash", "/bin/sh")
_WATCH_INTERVAL_S = 0.02
_SPARE_INODES_SHARE = 0.1
_MOST_LINKS = 40


@dataclass(frozen=True)
class Loading:
    """Where the machine keeps images, and what it needs of one."""

    releases_dir: str
    images_dir: str
    chunks_dir: str
    store_dir: str
    architectures: dict[str, str]
    """The OCI name for each answer of `uname -m`."""
    spare_share: float
    """The fraction of the disk that must stay free."""
    spare_range_bytes: list[int]
    """The lower and upper limit for that free space."""
    shell_file: str
    """The name of the file that gets the path of the image's shell."""
    files_dir: str
    """The name of the directory that gets the static folders."""
    workdir_link: str
    """The name of a link in that directory, which leads to the WORKDIR."""
    static_folders: list[str]


def watch_disk(loading: Loading, builder: subprocess.Popen[bytes] | None) -> None:
    """End this process before the disk is too full for a database.  systemd then ends the unit's other processes.

    The space can't be checked beforehand, because a layer's compressed size does not tell the size of its files.
    """
    least_bytes, most_bytes = loading.spare_range_bytes
    while True:
        disk = os.statvfs(loading.store_dir)
        share_bytes = disk.f_blocks * disk.f_frsize * loading.spare_share
        spare_bytes = min(max(share_bytes, least_bytes), most_bytes)
        lacks_space = disk.f_bavail * disk.f_frsize < spare_bytes
        lacks_inodes = disk.f_favail < disk.f_files * _SPARE_INODES_SHARE
        if lacks_space or lacks_inodes:
            subject = "what app.build writes" if builder else "the image"
            print(f"{subject} does not fit: {spare_bytes / 10**6:.0f} MB, and a tenth of the inodes, must stay free")
            sys.stdout.flush()
            if builder:
                # It may ignore systemd's SIGTERM, and go on writing.
                builder.kill()
            os._exit(1)
        time.sleep(_WATCH_INTERVAL_S)


def _start_watching_disk(loading: Loading, builder: subprocess.Popen[bytes] | None = None) -> None:
    threading.Thread(target=watch_disk, args=(loading, builder), daemon=True).start()


def build(loading: Loading, command: list[str]) -> int:
    """Run the command while the disk has room, and return its exit status.  Death by a signal gives 1."""
    builder = subprocess.Popen(command)
    _start_watching_disk(loading, builder)
    status = builder.wait()
    return status if status >= 0 else 1


def write_layout(layout: Path, image: dict[str, Any], chunks_dir: Path, stored_diff_ids: set[str]) -> None:
    """Write the image as an OCI layout.  Podman does not read a layer that it has, so its blob is omitted."""
    blobs = layout / "blobs" / "sha256"
    blobs.mkdir(parents=True)
    draft = layout / "draft"

    def add_draft(media_type: str) -> dict[str, Any]:
        with draft.open("rb") as content:
            digest = hashlib.file_digest(content, "sha256").hexdigest()
        size = draft.stat().st_size
        draft.rename(blobs / digest)
        return {"mediaType": f"{_OCI}.{media_type}", "digest": f"sha256:{digest}", "size": size}

    def add_json(content: dict[str, Any], media_type: str) -> dict[str, Any]:
        draft.write_text(json.dumps(content))
        return add_draft(media_type)

    layers = []
    diff_ids = [f"sha256:{layer['diff_id']}" for layer in image["layers"]]
    for diff_id, layer in zip(diff_ids, image["layers"], strict=True):
        if diff_id in stored_diff_ids:
            layers.append({"mediaType": f"{_OCI}.layer.v1.tar", "digest": diff_id, "size": layer["size"]})
            continue
        with draft.open("w+b") as joined:
            for digest in layer["chunks"]:
                with (chunks_dir / digest).open("rb") as chunk:
                    shutil.copyfileobj(chunk, joined)
            joined.seek(0)
            suffix = _SUFFIXES.get(joined.read(2), "")
        layers.append(add_draft(f"layer.v1.tar{suffix}"))
    process = {
        "User": image.get("user", ""),
        "WorkingDir": image.get("workdir") or "/",
        "Volumes": {path: {} for path in image.get("volumes", ())},
    }
    settings = {"architecture": image["architecture"], "os": "linux", "config": process}
    history = [{"created_by": "flightmode"} for _ in layers]
    rootfs = {"type": "layers", "diff_ids": diff_ids}
    config = add_json({**settings, "rootfs": rootfs, "history": history}, "config.v1+json")
    manifest = add_json({"schemaVersion": 2, "config": config, "layers": layers}, "manifest.v1+json")
    (layout / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [manifest]}))
    (layout / "oci-layout").write_text(json.dumps({"imageLayoutVersion": "1.0.0"}))


def _podman(*words: str, cwd: str = "/") -> str:
    return subprocess.run(["podman", *words], stdout=subprocess.PIPE, text=True, check=True, cwd=cwd).stdout.strip()


def _pull(loading: Loading, image: dict[str, Any], stored_diff_ids: set[str]) -> str:
    """Add an image to the store, and return its ID."""
    with tempfile.TemporaryDirectory() as folder:
        write_layout(Path(folder, "layout"), image, Path(loading.chunks_dir), stored_diff_ids)
        return _podman("pull", "--quiet", "oci:layout", cwd=folder).split()[-1]


def prune_store(loading: Loading) -> set[str]:
    """Remove what no release needs, and return the digests of the layers that stay."""
    if interrupted := _podman("ps", "--all", "--external", "--quiet").split():
        _podman("rm", "--force", *interrupted)
    image_ids = sorted({*_podman("images", "--quiet").split()})
    kept_stacks = []
    for stored in json.loads(_podman("image", "inspect", *image_ids)) if image_ids else ():
        releases = [tag.removeprefix(f"{_REPOSITORY}:") for tag in stored["RepoTags"] or ()]
        if any(Path(loading.releases_dir, release).exists() for release in releases):
            kept_stacks.append(stored["RootFS"]["Layers"])
        else:
            _podman("rmi", "--force", "--ignore", stored["Id"])
    # An interrupted pull leaves its finished layers.  Podman removes a layer only with an image, so wrap them in one.
    for stack in list_layer_stacks(Path(loading.store_dir)):
        if stack not in kept_stacks:
            layers = [{"diff_id": digest.removeprefix("sha256:"), "size": 1} for digest in stack]
            image = {"architecture": loading.architectures[os.uname().machine], "layers": layers}
            _podman("rmi", "--force", "--no-prune", _pull(loading, image, set(stack)))
    return {digest for stack in kept_stacks for digest in stack}


def find_tidy_layers(loading: Loading) -> set[str] | None:
    """Return the digests of the stored layers, or None if there is something to prune.  This is quicker than podman."""
    store = Path(loading.store_dir)
    layers, images = (_read_index(store, kind) for kind in ("layers", "images"))
    tags = [[name.removeprefix(f"{_REPOSITORY}:") for name in image.get("names", ())] for image in images]
    is_needed = all(any(Path(loading.releases_dir, name).exists() for name in names) for names in tags)
    used = {record.get(key) for records, key in ((layers, "parent"), (images, "layer")) for record in records}
    is_whole = all(layer["id"] in used and "diff-digest" in layer and not layer.get("flags") for layer in layers)
    return {layer["diff-digest"] for layer in layers} if layers and is_needed and is_whole else None


def _read_index(store: Path, kind: str) -> list[dict[str, Any]]:
    index = store / f"overlay-{kind}" / f"{kind}.json"
    return (json.loads(index.read_bytes()) if index.exists() else None) or []


def list_layer_stacks(store: Path) -> list[list[str]]:
    """Return the digests from the bottom up, for each complete layer that has no other on top of it."""
    layers = {record["id"]: record for record in _read_index(store, "layers") if "diff-digest" in record}
    stacks = []
    for top in sorted(layers.keys() - {layer.get("parent") for layer in layers.values()}):
        stack = list[str]()
        layer = layers.get(top)
        while layer:
            stack.insert(0, layer["diff-digest"])
            layer = layers.get(layer.get("parent"))
        stacks.append(stack)
    return stacks


def is_file_in_image(root: str, path: str) -> bool:
    """Whether the path leads to a file, if links are followed as they would be in the container."""
    resolved = "/"
    names = path.split("/")
    links = 0
    while names and links <= _MOST_LINKS:
        step = posixpath.normpath(posixpath.join(resolved, names.pop(0)))
        if os.path.islink(root + step):
            links += 1
            target = os.readlink(root + step)
            names = [*target.split("/"), *names]
            resolved = "/" if target.startswith("/") else resolved
        else:
            resolved = step
    return not names and os.path.isfile(root + resolved)


def load(loading: Loading, release: str, image: dict[str, Any]) -> None:
    """Add the image to the store, and note its shell."""
    needed = loading.architectures.get(os.uname().machine)
    if image["architecture"] != needed:
        text = f"the image is for {image['architecture']}, and this machine needs {needed}."
        sys.exit(f'{text} Set `platform = "linux/{needed}"` in [app.image]')
    stored_diff_ids = find_tidy_layers(loading) or prune_store(loading)
    _start_watching_disk(loading)
    tag = f"{_REPOSITORY}:{release}"
    _podman("tag", _pull(loading, image, stored_diff_ids), tag)
    # The mount and podman's note of it end with this process's mount namespace.
    root = _podman("image", "mount", tag)
    Path(loading.shell_file).write_text(next((shell for shell in _SHELLS if is_file_in_image(root, shell)), ""))


def copy_static_folders(loading: Loading, release: str, image: dict[str, Any]) -> None:
    """Copy those of the folders that exist.  Podman resolves the links in their paths within the image."""
    _start_watching_disk(loading)
    workdir = posixpath.normpath(posixpath.join("/", image.get("workdir") or "/"))
    files = Path(loading.files_dir).absolute()
    Path(f"{files}{workdir}").mkdir(parents=True, exist_ok=True)
    options = ("--pull=never", "--network=host", "--image-volume=ignore", "--log-driver=none")
    container = _podman("create", *options, f"{_REPOSITORY}:{release}", "never-started")
    folders = {posixpath.normpath(posixpath.join(workdir, folder)) for folder in loading.static_folders}
    for folder in sorted(folders):
        target = Path(f"{files}{folder}")
        if target.resolve() != target:
            continue
        target.parent.mkdir(parents=True, exist_ok=True)
        copy = subprocess.run(
            ["podman", "cp", f"{container}:{folder}/.", target], capture_output=True, text=True, check=False
        )
        if copy.returncode != 0 and "could not be found" not in copy.stderr:
            sys.exit(f"{folder} can't be copied from the image: {copy.stderr}")
    _podman("rm", container)
    (files / loading.workdir_link).symlink_to(f".{workdir}")


def main() -> None:
    verb = sys.argv[1]
    loading = Loading(**json.loads(sys.argv[2]))
    release = Path.cwd().name
    try:
        if verb == "prune":
            prune_store(loading)
        elif verb == "build":
            sys.exit(build(loading, sys.argv[3:]))
        else:
            image = json.loads(Path(loading.images_dir, release).read_bytes())
            {"load": load, "copy": copy_static_folders}[verb](loading, release, image)
    except subprocess.CalledProcessError as failure:
        sys.exit(f"the image can't be loaded: `podman {failure.cmd[1]}` has failed (exit status {failure.returncode})")
    except OSError as failure:
        sys.exit(f"the image can't be loaded: {failure}")


if __name__ == "__main__":
    main()
