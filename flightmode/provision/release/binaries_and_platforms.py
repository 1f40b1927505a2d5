"""The compiled parts of Flightmode, and the kinds of host that can run them.  Pure."""

import io
import re
import tarfile
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Self

from flightmode.provision.packages.supported_distros import SYSTEMS

PROGRAMS = ("flightmode-fence", "flightmode-wal", "flightmode-scheduler", "flightmode-cache-relay")
"""Each is a package of the cargo workspace.  setup.py and requirements/needs.sh name them too."""
OUTPUTS = ("lib_native.so", *PROGRAMS)
"""The files that cargo writes: the proxy's extension module, and the programs."""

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
    """The proxy's extension module, and the programs."""

    extension: bytes
    programs: tuple[bytes, ...]
    """In the order of `PROGRAMS`."""

    @classmethod
    def from_outputs(cls, files: Mapping[str, bytes]) -> Self:
        """Take them from files that have cargo's names.  Raises KeyError."""
        extension, *programs = (files[name] for name in OUTPUTS)
        return cls(extension, tuple(programs))

    @property
    def outputs(self) -> dict[str, bytes]:
        """The reverse of `from_outputs`."""
        return dict(zip(OUTPUTS, (self.extension, *self.programs), strict=True))

    def can_run_on(self, kind: HostPlatform) -> bool:
        """Whether such a host can run them all.

        The files themselves decide.  A wheel's tag `linux_x86_64` does not say that it was built
        with musl, on NixOS, or with a newer glibc than the host's.
        """
        machine, loader = _PROCESSORS[kind.machine]
        for content in (self.extension, *self.programs):
            if content[:4] != b"\x7fELF" or int.from_bytes(content[18:20], "little") != machine:
                return False
            needed = [int(minor) for minor in re.findall(rb"\0GLIBC_2\.(\d+)", content)]
            if not needed or max(needed) > kind.glibc_version:
                return False
        return all(b"\0" + loader + b"\0" in program for program in self.programs)

    def to_tar(self) -> bytes:
        """Return a tar archive of them."""
        return tar(self.outputs)

    @classmethod
    def from_tar(cls, archive: bytes) -> Self:
        """The reverse of `to_tar`."""
        return cls.from_outputs(untar(archive))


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
