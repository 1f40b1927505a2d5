"""A release's archive: a commit's files, its front end and the plan of its build, or the description of an image."""

import gzip
import io
import re
import tarfile
import zlib
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from packaging.specifiers import SpecifierSet

from flightmode.errors import ProjectUnfit, RecordUnreadable
from flightmode.model.app.app_paths import PROJECT_LINK
from flightmode.model.app.image_release import (
    ARCHITECTURES,
    LARGEST_IMAGE_BYTES,
    LAYER_CHUNK_BYTES,
    MOST_LAYERS,
    ImageRelease,
)
from flightmode.parts.app.project.rules.build_plan import BuildPlan
from flightmode.store import codec

_PLAN_FILE: Final = ".flightmode-build.json"
"""The first file.  A machine that is added later builds by it, whatever has changed since."""
IMAGE_FILE: Final = ".flightmode-image.json"
"""The only file of an image's archive."""
_FIRST_FILE_BYTES: Final = 2**20
_DIGEST: Final = re.compile("[0-9a-f]{64}")
_LISTED_BYTES: Final = 32 * 2**20
_DAMAGE_ERRORS: Final = (tarfile.TarError, zlib.error, ValueError, OverflowError, RecursionError)


@dataclass(frozen=True, slots=True)
class PackedRelease:
    """A project, ready to be sent."""

    release: str
    """The commit's first digits, and a hash of what else decides what a deploy does."""
    commit: str
    subject: str
    archive: bytes = field(repr=False)
    """A compressed tar."""
    caution: str = ""
    read_chunk: Callable[[str], bytes] | None = field(default=None, repr=False)
    """For an image: returns the chunk of a layer that has this digest."""


def write_archive(
    tar: bytes, plan: BuildPlan, folder: str, files: Mapping[str, bytes], edited: Mapping[str, bytes]
) -> bytes:
    """Return the compressed archive.

    `tar` is the commit.  The front end's `files` replace its `folder`, and `edited` replaces single files.
    """
    buffer = io.BytesIO()
    with (
        tarfile.open(fileobj=io.BytesIO(tar)) as source,
        gzip.GzipFile(fileobj=buffer, mode="wb", compresslevel=3, mtime=0) as compressed,
        tarfile.open(fileobj=compressed, mode="w") as archive,
    ):
        committed_s = max((member.mtime for member in source), default=0)

        def add_file(name: str, content: bytes) -> None:
            member = tarfile.TarInfo(name)
            member.size = len(content)
            member.mtime = committed_s
            archive.addfile(member, io.BytesIO(content))

        add_file(_PLAN_FILE, codec.dump(plan))
        for entry in source:
            is_replaced = bool(folder) and f"{entry.name}/".startswith(f"{folder}/")
            if not is_replaced and entry.name not in (_PLAN_FILE, PROJECT_LINK, *edited):
                archive.addfile(entry, source.extractfile(entry) if entry.isfile() else None)
        for name, content in files.items():
            add_file(f"{folder}/{name}", content)
        for name, content in edited.items():
            add_file(name, content)
        if plan.directory != ".":
            link = tarfile.TarInfo(PROJECT_LINK)
            link.type = tarfile.SYMTYPE
            link.linkname = plan.directory
            link.mtime = committed_s
            archive.addfile(link)
    return buffer.getvalue()


def write_image_archive(image: ImageRelease) -> bytes:
    """Return the archive of an image.  It is not compressed, so that each computer makes the same bytes."""
    content = codec.dump(image)
    member = tarfile.TarInfo(IMAGE_FILE)
    member.size = len(content)
    buffer = io.BytesIO()
    with (
        gzip.GzipFile(fileobj=buffer, mode="wb", compresslevel=0, mtime=0) as stored,
        tarfile.open(fileobj=stored, mode="w") as archive,
    ):
        archive.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


def read_plan(archive: bytes) -> BuildPlan | None:
    """Return an archive's plan.  One that an older Flightmode has packed has none.  Raises ProjectUnfit."""
    if (text := _read_first_file(archive, _PLAN_FILE)) is None:
        return None
    try:
        plan = codec.load(BuildPlan, text)
        SpecifierSet(plan.uv_version)
        if plan.python.list_minors():
            return plan
    except RecordUnreadable, ValueError, RecursionError:
        pass
    raise ProjectUnfit(f"the release's archive has a {_PLAN_FILE} that is damaged or too large")


def read_image(archive: bytes) -> ImageRelease | None:
    """Return the image that an archive describes, or None if it has source code.  Raises ProjectUnfit."""
    if (text := _read_first_file(archive, IMAGE_FILE)) is None:
        return None
    try:
        image = codec.load(ImageRelease, text)
    except RecordUnreadable, ValueError, RecursionError:
        raise ProjectUnfit(f"the release's archive has a {IMAGE_FILE} that is damaged or too large") from None
    if problem := find_image_problem(image):
        raise ProjectUnfit(f"the image can't be deployed: {problem}")
    return image


def find_image_problem(image: ImageRelease) -> str:
    """Return why the machines would refuse this image, or an empty string."""
    if image.architecture not in ARCHITECTURES.values():
        return f"it is for the architecture {image.architecture[:20]!r}"
    if image.port is not None and not 0 < image.port < 2**16:
        return f"{image.port} is no TCP port"
    if not 0 < len(image.layers) <= MOST_LAYERS:
        return f"it has {len(image.layers)} layers, and must have between 1 and {MOST_LAYERS}"
    if (size := sum(layer.size for layer in image.layers)) > LARGEST_IMAGE_BYTES:
        return f"its layers have {size // 10**6} MB, and the limit is {LARGEST_IMAGE_BYTES // 10**6} MB"
    for layer in image.layers:
        has_all_chunks = layer.size > 0 and len(layer.chunks) == -(-layer.size // LAYER_CHUNK_BYTES)
        if not has_all_chunks or not all(map(_DIGEST.fullmatch, (layer.diff_id, *layer.chunks))):
            return "the list of its layers is damaged"
    return ""


def list_paths(archive: bytes | None) -> list[str]:
    """Return the archive's files, if there is one.  Of a large archive, only the first ones."""
    paths = []
    with suppress(*_DAMAGE_ERRORS), _open_start(archive or b"", _LISTED_BYTES) as files:
        for member in files:
            paths.append(member.name)
    return paths


def _read_first_file(archive: bytes, name: str) -> bytes | None:
    """Return the first file's content if the file has this name, or else None.  A file that is too large is empty."""
    try:
        with _open_start(archive, _FIRST_FILE_BYTES) as files:
            first = files.next()
            if first is None or first.name != name:
                return None
            file = files.extractfile(first) if first.isfile() and first.size < _FIRST_FILE_BYTES // 2 else None
            return file.read() if file else b""
    except _DAMAGE_ERRORS:
        # The machine's tar says what is wrong with it.
        return None


def _open_start(archive: bytes, most_bytes: int) -> tarfile.TarFile:
    """Decompress only the start.  An archive can come from CI, and a small one can expand beyond a node's memory."""
    start = zlib.decompressobj(wbits=zlib.MAX_WBITS | 16).decompress(archive, most_bytes)
    return tarfile.open(fileobj=io.BytesIO(start), mode="r:")
