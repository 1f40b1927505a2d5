"""Packs the Flightmode that runs here, and its dependencies, as wheels for a kind of host.

Hosts install them without a package index.  Flightmode's own wheel is always packed here, from the
installed package and from binaries that fit the host.  So no host gets a wheel without them.
"""

import base64
import hashlib
import io
import os
import threading
import zipfile
from dataclasses import dataclass, field
from importlib.metadata import distribution
from itertools import product
from pathlib import Path

import flightmode
from flightmode.errors import RequestWrong, StepFailed, typed
from flightmode.provision.desired import Role
from flightmode.provision.release import cache
from flightmode.provision.release.binaries import FENCE, Binaries, Kind, tar, untar
from flightmode.provision.release.cargo import chosen_profile
from flightmode.provision.release.dependencies import download_wheels, list_mismatches
from flightmode.provision.release.lock import LOCK, parse_lock
from flightmode.provision.release.source import Files, Source, digest, read_source, rust_in
from flightmode.provision.systems import SYSTEMS

READY = "FLIGHTMODE_WHEEL"
"""The variable that names a wheel whose binaries the hosts get, so that none has to compile."""
OPERATOR = Role.DATABASE
"""What the operator's machine compiles counts as a database node's: every host may run it."""
_IN_WHEEL = "flightmode/_native.abi3.so"


@dataclass(frozen=True, slots=True)
class Release:
    """A Flightmode for hosts.  Its methods may be called from several threads."""

    name: str
    """Version and content: two releases of one name are the same."""
    source: Source = field(default_factory=lambda: Source("", {}, {}), repr=False)
    profile: str = "release"
    _binaries: list[tuple[Role, Binaries]] = field(default_factory=list, repr=False)
    """Each with the role of the machine that compiled it."""
    _packed: dict[tuple[Kind, Role], bytes] = field(default_factory=dict, repr=False)
    _lock: threading.Lock = field(default_factory=threading.Lock, repr=False)

    @property
    def build_id(self) -> str:
        """Identifies what cargo compiles.  A change of Python code does not change it."""
        return f"{digest(self.source.rust)}-{self.profile}"

    def binaries_for(self, kind: Kind, role: Role) -> Binaries | None:
        """Return binaries that such a host can and may run, or None if none are compiled yet."""
        for compiler, each in self._binaries:
            if may_compile(compiler, role) and each.fit(kind):
                return each
        for compiler, version in product(Role, SYSTEMS):
            if not may_compile(compiler, role):
                continue
            stored = cache.load(self._entry(compiler, version, kind.machine))
            if stored is not None and (found := Binaries.unpacked(stored)).fit(kind):
                self._binaries.append((compiler, found))
                return found
        return None

    def keep(self, binaries: Binaries, kind: Kind, compiler: Role) -> None:
        """Remember binaries for such a host, and who compiled them, also for later runs."""
        self._binaries.append((compiler, binaries))
        cache.store(self._entry(compiler, kind.version, kind.machine), binaries.packed())

    def dependencies_for(self, kind: Kind) -> Files:
        """Return the locked wheels of the dependencies, from the cache or the index.

        Raises StepFailed, WheelRefused.
        """
        lock = self.source.package[f"flightmode/{LOCK}"]
        packages = [each for each in parse_lock(lock.decode()).dependencies if each.is_for(kind)]
        name = f"locked-{digest({LOCK: lock})}-{_on(kind.version, kind.machine)}-{kind.python}"
        wheels: Files = untar(cache.kept(name, lambda: tar(download_wheels(packages, kind))))
        if list_mismatches(packages, wheels):
            wheels = download_wheels(packages, kind)
            cache.store(name, tar(wheels))
        return wheels

    def archive_for(self, kind: Kind, role: Role) -> bytes:
        """Return a tar archive of all wheels for such a host.  Raises StepFailed."""
        with self._lock:
            if (kind, role) not in self._packed:
                binaries = self.binaries_for(kind, role)
                if binaries is None:
                    raise StepFailed(f"the proxy and the fence are not compiled for {kind} yet")
                own = _wheel(self.source, binaries, kind.machine)
                self._packed[kind, role] = tar({**self.dependencies_for(kind), **own})
            return self._packed[kind, role]

    def _entry(self, compiler: Role, version: str, machine: str) -> str:
        """An older Flightmode's entries name no compiler, so they are never used."""
        return f"binaries-{self.build_id}-{_on(version, machine)}-by-{compiler}"


def may_compile(compiler: Role, receiver: Role) -> bool:
    """Whether a host may run what another one has compiled.

    It runs as root there.  So a witness or an application's machine serves only its own role.
    """
    return compiler in (Role.DATABASE, receiver)


def _on(version: str, machine: str) -> str:
    return f"{SYSTEMS[version].distribution}{version}-{machine}"


NOTHING_NEW = Release("")
"""For plans that install no Flightmode."""


def build() -> Release:
    """Return the release of the Flightmode that runs here.  Raises RequestWrong.

    It compiles and downloads nothing: `prepare` does, once the hosts are known.
    """
    return release_of(read_source(Path(flightmode.__file__).parent, distribution("flightmode")))


def release_of(source: Source) -> Release:
    """Return the release of this source.  Raises RequestWrong."""
    ready = [_ready(Path(os.environ[READY]), source)] if os.environ.get(READY) else []
    binaries = [*ready, *filter(None, [source.binaries])]
    profile = chosen_profile()
    content = {**source.package, **source.about}
    content["binaries"] = binaries[0].packed() if binaries else profile.encode()
    own = [(OPERATOR, each) for each in binaries]
    return Release(f"{source.version}-{digest(content)}", source, profile, own)


def _ready(wheel: Path, source: Source) -> Binaries:
    """Return the binaries of a wheel that was built from the same Rust sources."""

    def refused(why: str) -> RequestWrong:
        text = f"{READY} names {wheel}, which {why}. Name another wheel, or unset {READY}"
        return RequestWrong(text, hint=f"ls -l {typed(wheel)}")

    try:
        with zipfile.ZipFile(wheel) as archive:
            files = {name: archive.read(name) for name in archive.namelist() if name[-1] != "/"}
    except (OSError, zipfile.BadZipFile) as wrong:
        raise refused(f"can't be read as a wheel ({wrong})") from None
    fences = [name for name in files if name.endswith(f".data/scripts/{FENCE}")]
    if not fences or _IN_WHEEL not in files:
        raise refused("lacks the compiled proxy and fence")
    if rust_in(files) != source.rust:
        raise refused(f"was built from other Rust sources than this Flightmode ({source.version})")
    return Binaries(files[_IN_WHEEL], files[fences[0]])


def _wheel(source: Source, binaries: Binaries, machine: str) -> Files:
    """Return Flightmode's wheel under its file name (PyPA, "Binary distribution format")."""
    stem, tag = f"flightmode-{source.version}", f"cp311-abi3-linux_{machine}"
    fence, record = f"{stem}.data/scripts/{FENCE}", f"{stem}.dist-info/RECORD"
    header = f"Wheel-Version: 1.0\nGenerator: flightmode\nRoot-Is-Purelib: false\nTag: {tag}\n"
    files = {**source.package, _IN_WHEEL: binaries.extension, fence: binaries.fence}
    for name, content in {**source.about, "WHEEL": header.encode()}.items():
        files[f"{stem}.dist-info/{name}"] = content
    lines = [f'"{name}",{_hash(content)},{len(content)}\n' for name, content in files.items()]
    files[record] = "".join([*lines, f"{record},,\n"]).encode()
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, content in files.items():
            info = zipfile.ZipInfo(name)
            info.external_attr = (0o100755 if name == fence else 0o100644) << 16
            archive.writestr(info, content, zipfile.ZIP_DEFLATED)
    return {f"{stem}-{tag}.whl": buffer.getvalue()}


def _hash(content: bytes) -> str:
    encoded = base64.urlsafe_b64encode(hashlib.sha256(content).digest())
    return f"sha256={encoded.decode().rstrip('=')}"
