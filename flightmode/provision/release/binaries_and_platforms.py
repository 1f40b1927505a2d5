"""The compiled parts of Flightmode, and the kinds of host that can run them.  Pure."""

import io
import re
import tarfile
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Self

from flightmode.provision.packages.supported_distros import SYSTEMS

EXTENSION, FENCE, WAL = "lib_native.so", "flightmode-fence", "flightmode-wal"
"""The names that cargo gives them."""
OUTPUTS = (EXTENSION, FENCE, WAL)
"""In the order of the fields of `Binaries`."""

_PROCESSORS = {"x86_64": (62, b"/lib64/ld-linux-x86-64.so.2"), "aarch64": (183, b"/lib/ld-linux-aarch64.so.1")}
"""The `e_machine` of an ELF header (elf(5)), and the path of the dynamic loader."""


@dataclass(frozen=True, slots=True)
class HostPlatform:
    """What decides whether a host can use a wheel."""

    version: str
    """A key of `SYSTEMS`."""
    machine: str
    """As `uname -m` prints it."""

    def __str__(self) -> str:
        return f"{SYSTEMS[self.version]} on {self.machine}"

    @property
    def glibc_version(self) -> int:
        return SYSTEMS[self.version].glibc

    @property
    def is_supported(self) -> bool:
        return self in KINDS


KINDS = tuple(HostPlatform(version, machine) for version in SYSTEMS for machine in _PROCESSORS)
"""The supported platforms."""


@dataclass(frozen=True, slots=True, repr=False)
class Binaries:
    """The proxy's extension module, the fence and `flightmode-wal`."""

    extension: bytes
    fence: bytes
    wal: bytes

    def can_run_on(self, kind: HostPlatform) -> bool:
        """Whether such a host can run them all.

        The files themselves decide.  A wheel's tag `linux_x86_64` does not say that it was built
        with musl, on NixOS, or with a newer glibc than the host's.
        """
        machine, loader = _PROCESSORS[kind.machine]
        for content in (self.extension, self.fence, self.wal):
            if content[:4] != b"\x7fELF" or int.from_bytes(content[18:20], "little") != machine:
                return False
            needed = [int(minor) for minor in re.findall(rb"\0GLIBC_2\.(\d+)", content)]
            if not needed or max(needed) > kind.glibc_version:
                return False
        return all(b"\0" + loader + b"\0" in program for program in (self.fence, self.wal))

    def to_tar(self) -> bytes:
        """Return a tar archive of them."""
        return tar({EXTENSION: self.extension, FENCE: self.fence, WAL: self.wal})

    @classmethod
    def from_tar(cls, archive: bytes) -> Self:
        """The reverse of `to_tar`."""
        files = untar(archive)
        return cls(*(files[name] for name in OUTPUTS))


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
