"""Keeps the compressed layers of the last images on the user's computer.

    blobs/sha256/DIGEST   a layer, as in an OCI layout, so that skopeo downloads only what is missing
    gzipped/DIFF_ID       the digest of the blob that was made from this uncompressed layer
    images/NAME           the digests of the blobs that an image needs
    scratch/              downloads and saved images, while they are read

Each deploy holds a shared lock until it ends, and only the last one to end prunes the cache.  Nothing is flushed to
disk, because a blob is checked against its digest whenever it is used.
"""

import fcntl
import gzip
import hashlib
import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import NamedTemporaryFile, TemporaryDirectory
from typing import IO, Final

from flightmode.errors import ImageUnavailable, ProjectUnfit
from flightmode.model.app.image_release import LAYER_CHUNK_BYTES, ImageLayer
from flightmode.process.file_lock import try_lock_file
from flightmode.shell_template import sh

KEPT_IMAGES: Final = 4
_MAGIC_NUMBERS: Final = (b"\x1f\x8b", b"\x28\xb5\x2f\xfd")
"""The first bytes of gzip and of zstd."""
_GZIP_LEVEL: Final = 4
"""Higher levels take much longer, and save little.  After a change of the level, each layer is uploaded again."""
_BLOCK_BYTES: Final = 2**20


class LayerCache:
    """The cache, while one deploy uses it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.shared_blobs = directory / "blobs"
        self._blobs = self.shared_blobs / "sha256"
        self._gzipped = directory / "gzipped"
        self._images = directory / "images"
        self._scratch = directory / "scratch"
        self._used_blobs = set[str]()
        self._chunks = dict[str, tuple[Path, int]]()
        """The blob and the offset of each chunk."""

    def make_directories(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        # An image may hold secrets.
        self.directory.chmod(0o700)
        for path in (self._blobs, self._gzipped, self._images, self._scratch):
            path.mkdir(parents=True, exist_ok=True)

    @contextmanager
    def open_scratch(self) -> Iterator[Path]:
        """Yield a temporary directory.  It is on the cache's disk, because /tmp may be in memory."""
        with TemporaryDirectory(dir=self._scratch) as name:
            yield Path(name)

    def take_blob(self, digest: str, diff_id: str) -> ImageLayer | None:
        """Return a downloaded layer, compressed.  Return None if it is missing, or was damaged and has been deleted."""
        layer = self._split_blob(digest, diff_id)
        if layer is None:
            return None
        with (self._blobs / digest).open("rb") as blob:
            return layer if _is_compressed(blob) else self.add_layer(blob, diff_id)

    def add_layer(self, source: IO[bytes], diff_id: str) -> ImageLayer:
        """Store a layer, and compress it unless it is compressed.  Raises ProjectUnfit, ImageUnavailable."""
        digest_file = self._gzipped / diff_id
        cached_digest = digest_file.read_text(errors="replace") if digest_file.exists() else ""
        # After a crash, that file may be empty or hold garbage.
        if cached_digest.isalnum() and (layer := self._split_blob(cached_digest, diff_id)):
            return layer
        is_compressed = _is_compressed(source)
        with NamedTemporaryFile(dir=self._scratch, delete=False) as target:
            if is_compressed:
                shutil.copyfileobj(source, target, _BLOCK_BYTES)
            else:
                _compress_layer(source, target, diff_id)
        with open(target.name, "rb") as written:
            digest = hashlib.file_digest(written, "sha256").hexdigest()
        os.replace(target.name, self._blobs / digest)
        if not is_compressed:
            digest_file.write_text(digest)
        layer = self._split_blob(digest, diff_id)
        if layer is None:
            raise self._explain_damage()
        return layer

    def read_chunk(self, digest: str) -> bytes:
        """Return a chunk of a layer that this object has returned.  Raises ImageUnavailable."""
        path, offset = self._chunks[digest]
        with report_disk_errors(self.directory), path.open("rb") as blob:
            blob.seek(offset)
            chunk = blob.read(LAYER_CHUNK_BYTES)
        if hashlib.sha256(chunk).hexdigest() != digest:
            raise self._explain_damage()
        return chunk

    def remember_image(self) -> None:
        """Record this deploy's blobs as the newest image, so that `prune` keeps them."""
        listed = "\n".join(sorted(self._used_blobs))
        (self._images / hashlib.sha256(listed.encode()).hexdigest()).write_text(listed)

    def prune(self) -> None:
        """Delete what the last images don't need.  The caller has the exclusive lock."""
        shutil.rmtree(self._scratch)
        self._scratch.mkdir()
        if not self._used_blobs:
            # This deploy has read no layer.  Keep what an interrupted download has fetched, for the next attempt.
            return
        images = sorted(self._images.iterdir(), key=lambda path: path.stat().st_mtime_ns, reverse=True)
        needed = {digest for path in images[:KEPT_IMAGES] for digest in path.read_text(errors="replace").split()}
        blobs = [path for path in self._blobs.iterdir() if path.name not in needed]
        digest_files = [path for path in self._gzipped.iterdir() if path.read_text(errors="replace") not in needed]
        for path in (*images[KEPT_IMAGES:], *digest_files, *blobs):
            path.unlink()

    def _split_blob(self, digest: str, diff_id: str) -> ImageLayer | None:
        """Return a blob as a list of chunks, or None if it is missing or damaged.  A damaged blob is deleted."""
        path = self._blobs / digest
        if not path.exists():
            return None
        whole = hashlib.sha256()
        chunks = list[str]()
        with path.open("rb") as blob:
            while chunk := blob.read(LAYER_CHUNK_BYTES):
                whole.update(chunk)
                chunks.append(hashlib.sha256(chunk).hexdigest())
            size = blob.tell()
        if whole.hexdigest() != digest:
            path.unlink(missing_ok=True)
            return None
        self._used_blobs.add(digest)
        self._chunks |= {name: (path, index * LAYER_CHUNK_BYTES) for index, name in enumerate(chunks)}
        return ImageLayer(diff_id, size, tuple(chunks))

    def _explain_damage(self) -> ImageUnavailable:
        return ImageUnavailable(f"a layer in {self.directory} has changed while it was read. Repeat the command")


@contextmanager
def open_layer_cache() -> Iterator[LayerCache]:
    """Yield the cache in `$XDG_CACHE_HOME/flightmode/images`, and prune it afterwards.  Raises ImageUnavailable."""
    base = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    cache = LayerCache(Path(base).absolute() / "flightmode" / "images")
    with ExitStack() as stack:
        with report_disk_errors(cache.directory):
            cache.make_directories()
            lock = stack.enter_context((cache.directory / "lock").open("a"))
            fcntl.flock(lock, fcntl.LOCK_SH)
        try:
            yield cache
        finally:
            # A failure to prune must not hide the deploy's result.  The next deploy prunes again.
            with suppress(OSError):
                if try_lock_file(lock.fileno()):
                    cache.prune()


@contextmanager
def report_disk_errors(directory: Path) -> Iterator[None]:
    """Turn an OSError into ImageUnavailable."""
    try:
        yield
    except OSError as failure:
        text = f"the image can't be stored or read on this computer: {failure}.\n"
        text += f"Its layers are kept in {directory}. XDG_CACHE_HOME chooses another place."
        raise ImageUnavailable(text, hint=sh(t"df -h {directory}")) from None


def _is_compressed(layer: IO[bytes]) -> bool:
    start = layer.read(4)
    layer.seek(0)
    return start.startswith(_MAGIC_NUMBERS)


def _compress_layer(source: IO[bytes], target: IO[bytes], diff_id: str) -> None:
    """Write gzip without a name or a time, so that the same layer gives the same bytes."""
    digest = hashlib.sha256()
    with gzip.GzipFile(filename="", fileobj=target, mode="wb", compresslevel=_GZIP_LEVEL, mtime=0) as compressed:
        while block := source.read(_BLOCK_BYTES):
            digest.update(block)
            compressed.write(block)
    if digest.hexdigest() != diff_id:
        raise ProjectUnfit(f"the image's layer {diff_id[:12]} is damaged, or compressed with neither gzip nor zstd")
