"""The two compiled parts of Flightmode, and the kinds of host that can run them.  Pure."""

import io
import re
import tarfile
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Self

from flightmode.provision.supported_distros import SYSTEMS

EXTENSION, FENCE = "lib_native.so", "flightmode-fence"
"""The names that cargo gives them."""

_PROCESSORS = {"x86_64": (62, b"/lib64/ld-linux-x86-64.so.2"), "aarch64": (183, b"/lib/ld-linux-aarch64.so.1")}
"""The `e_machine` of an ELF header (elf(5)), and the path of the dynamic loader."""


@dataclass(frozen=True, slots=True)
class HostPlatform:
    """What decides whether a host can use a wheel."""

    version: str
    """A key of `SYSTEMS`."""
    machine: str
    """As `uname -m` prints it."""
    python: str
    """Like `3.11`."""

    def __str__(self) -> str:
        return f"{SYSTEMS[self.version]} on {self.machine}"

    @property
    def glibc_version(self) -> int:
        return SYSTEMS[self.version].glibc

    @property
    def is_supported(self) -> bool:
        return self in KINDS


KINDS = tuple(
    HostPlatform(version, machine, python)
    for version in SYSTEMS
    for machine in _PROCESSORS
    for python in sorted({each.python for each in SYSTEMS.values()})
)
"""All that are supported.  A host's `python3` may be that of another supported system."""


@dataclass(frozen=True, slots=True, repr=False)
class Binaries:
    """The proxy's extension module and the fence.  Both serve every Python from 3.11 on."""

    extension: bytes
    fence: bytes

    def can_run_on(self, kind: HostPlatform) -> bool:
        """Whether such a host can run both.

        The files themselves decide.  A wheel's tag `linux_x86_64` does not say that it was built
        with musl, on NixOS, or with a newer glibc than the host's.
        """
        machine, loader = _PROCESSORS[kind.machine]
        for content in (self.extension, self.fence):
            if content[:4] != b"\x7fELF" or int.from_bytes(content[18:20], "little") != machine:
                return False
            needed = [int(minor) for minor in re.findall(rb"\0GLIBC_2\.(\d+)", content)]
            if not needed or max(needed) > kind.glibc_version:
                return False
        return b"\0" + loader + b"\0" in self.fence

    def to_tar(self) -> bytes:
        """Return a tar archive of both."""
        return tar({EXTENSION: self.extension, FENCE: self.fence})

    @classmethod
    def from_tar(cls, archive: bytes) -> Self:
        """The reverse of `to_tar`."""
        files = untar(archive)
        return cls(files[EXTENSION], files[FENCE])


def tar(files: Mapping[str, bytes]) -> bytes:
    """Return an archive of these files.  The same files always give the same archive."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in sorted(files.items()):
            info = tarfile.TarInfo(name)
            info.size = len(content)
            archive.addfile(info, io.BytesIO(content))
    return buffer.getvalue()


def untar(archive: bytes) -> dict[str, bytes]:
    """Return the files of an archive, which may be compressed."""
    with tarfile.open(fileobj=io.BytesIO(archive)) as opened:
        files = {info.name: opened.extractfile(info) for info in opened if info.isfile()}
        return {name: file.read() for name, file in files.items() if file is not None}
