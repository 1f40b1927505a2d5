"""A release that is an OCI image: what its archive says, and how its layers travel.

The archive of such a release has only this description.  Each layer is cut into *chunks*, which are named by their
SHA-256.  So the archive's digest covers the whole image, and a machine may take a chunk from anybody.
"""

import hashlib
from dataclasses import dataclass
from typing import Final

IMAGE_COMMAND: Final = "{cmd}"
"""As `app.command`, it stands for the image's own CMD."""
LAYER_CHUNK_BYTES: Final = 16 * 2**20
"""The size of each chunk but a layer's last.  A node with little memory handles one at a time."""
MOST_LAYERS: Final = 256
LARGEST_IMAGE_BYTES: Final = 3 * 10**9
"""The limit for the sum of the compressed layers."""
ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64"}
"""The OCI name for each answer of `uname -m`."""


@dataclass(frozen=True, slots=True)
class ImageLayer:
    """One tar file, which may be compressed with gzip or zstd."""

    diff_id: str
    """The SHA-256 of the uncompressed tar, without `sha256:`."""
    size: int
    chunks: tuple[str, ...]

    @property
    def key(self) -> str:
        """A short name for exactly these chunks."""
        return hashlib.sha256("".join(self.chunks).encode()).hexdigest()[:16]

    def list_chunk_sizes(self) -> dict[str, int]:
        """Return the bytes of each chunk, by its digest."""
        starts = range(0, self.size, LAYER_CHUNK_BYTES)
        sizes = (min(LAYER_CHUNK_BYTES, self.size - start) for start in starts)
        return dict(zip(self.chunks, sizes, strict=True))


@dataclass(frozen=True, slots=True)
class ImageRelease:
    """The layers of an image, and those fields of its configuration that Flightmode uses."""

    source: str
    """For messages: the image's reference with its digest, or the Dockerfile and its commit."""
    architecture: str
    layers: tuple[ImageLayer, ...]
    entrypoint: tuple[str, ...] = ()
    cmd: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    """Each is NAME=value."""
    workdir: str = "/"
    user: str = ""
    ports: tuple[int, ...] = ()
    """The exposed TCP ports."""
    volumes: tuple[str, ...] = ()
    stop_signal: str = ""
    port: int | None = None
    """`app.image.port` at the time of the deploy."""
