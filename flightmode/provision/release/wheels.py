"""Packs the Flightmode that runs here, its dependencies and its Python, for a kind of host.

Hosts install them without a package index.  Flightmode's own wheel is always packed here, from the
installed package and from binaries that fit the host.  So no host gets a wheel without them.
"""

import os
import threading
from collections.abc import Mapping
from dataclasses import dataclass, field
from importlib.metadata import distribution
from itertools import product
from pathlib import Path

import flightmode
from flightmode.errors import RequestWrong, StepFailed
from flightmode.provision.desired.desired_state import HostRole
from flightmode.provision.packages.supported_distros import SYSTEMS
from flightmode.provision.release import cache
from flightmode.provision.release.binaries_and_platforms import PROGRAMS, Binaries, HostPlatform, tar, untar
from flightmode.provision.release.cargo import chosen_profile
from flightmode.provision.release.download_dependency_wheels import download_wheels, list_lock_mismatches
from flightmode.provision.release.interpreter import ARCHIVE, Interpreter, choose_interpreters, fetch_interpreter
from flightmode.provision.release.package_lock import LOCK, parse_lock
from flightmode.provision.release.read_installed_source import (
    Files,
    ReleaseSource,
    extract_rust_files,
    hash_files,
    read_source,
)
from flightmode.provision.release.wheel_format import EXTENSION_IN_WHEEL, extract_binaries, pack_wheel, unpack_wheel
from flightmode.shell_template import sh

READY = "FLIGHTMODE_WHEEL"
"""The variable that names a wheel whose binaries the hosts get, so that none has to compile."""
OPERATOR = HostRole.DATABASE
"""What the operator's machine compiles counts as a database node's: every host may run it."""


@dataclass(frozen=True, slots=True)
class FlightmodeRelease:
    """A Flightmode for hosts.  Its methods may be called from several threads."""

    name: str
    """Version and content: two releases of one name are the same."""
    source: ReleaseSource = field(default_factory=lambda: ReleaseSource("", {}, {}), repr=False)
    profile: str = "release"
    interpreters: Mapping[str, Interpreter] = field(default_factory=dict, repr=False)
    """By processor."""
    _binaries: list[tuple[HostRole, Binaries]] = field(default_factory=list, repr=False)
    """Each with the role of the machine that compiled it."""
    _packed: dict[tuple[HostPlatform, Binaries], bytes] = field(default_factory=dict, repr=False)
    _lock: threading.Lock = field(default_factory=threading.Lock, repr=False)

    @property
    def build_id(self) -> str:
        """Identifies what cargo compiles.  A change of Python code does not change it."""
        return f"{hash_files(self.source.rust_files)}-{self.profile}"

    def binaries_for(self, kind: HostPlatform, role: HostRole) -> Binaries | None:
        """Return binaries that such a host can and may run, or None if none are compiled yet."""
        for compiler, each in self._binaries:
            if may_compile_for(compiler, role) and each.can_run_on(kind):
                return each
        for compiler, version in product(HostRole, SYSTEMS):
            if not may_compile_for(compiler, role):
                continue
            stored = cache.load_archive(self._cache_key(compiler, version, kind.machine))
            if stored is not None and (found := Binaries.from_tar(stored)).can_run_on(kind):
                self._binaries.append((compiler, found))
                return found
        return None

    def cache_binaries(self, binaries: Binaries, kind: HostPlatform, compiler: HostRole) -> None:
        """Remember binaries for such a host, and who compiled them, also for later runs."""
        self._binaries.append((compiler, binaries))
        cache.store_archive(self._cache_key(compiler, kind.version, kind.machine), binaries.to_tar())

    def dependencies_for(self, kind: HostPlatform) -> Files:
        """Return the Python and the locked wheels of the dependencies.  It downloads what the cache lacks.

        Raises StepFailed, WheelRefused.
        """
        lock = self.source.package[f"flightmode/{LOCK}"]
        packages = [each for each in parse_lock(lock.decode()).dependencies if each.is_needed_on(kind)]
        name = f"locked-{hash_files({LOCK: lock})}-{_platform_label(kind.version, kind.machine)}"
        wheels: Files = untar(cache.load_or_create_archive(name, lambda: tar(download_wheels(packages, kind))))
        if list_lock_mismatches(packages, wheels):
            wheels = download_wheels(packages, kind)
            cache.store_archive(name, tar(wheels))
        return {**wheels, ARCHIVE: fetch_interpreter(self.interpreters, kind.machine)}

    def archive_for(self, kind: HostPlatform, role: HostRole) -> bytes:
        """Return a tar archive of the Python and all wheels for such a host.  Raises StepFailed."""
        with self._lock:
            binaries = self.binaries_for(kind, role)
            if binaries is None:
                raise StepFailed(f"the proxy and the fence are not compiled for {kind} yet")
            if (kind, binaries) not in self._packed:
                own = _build_wheel(self.source, binaries, kind.machine)
                self._packed[kind, binaries] = tar({**self.dependencies_for(kind), **own})
            return self._packed[kind, binaries]

    def _cache_key(self, compiler: HostRole, version: str, machine: str) -> str:
        """An older Flightmode's entries name no compiler, so they are never used."""
        return f"binaries-{self.build_id}-{_platform_label(version, machine)}-by-{compiler}"


def may_compile_for(compiler: HostRole, receiver: HostRole) -> bool:
    """Whether a host may run what another one has compiled.

    It runs as root there.  So a witness or an application's machine serves only its own role.
    """
    return compiler in (HostRole.DATABASE, receiver)


def _platform_label(version: str, machine: str) -> str:
    return f"{SYSTEMS[version].distribution}{version}-{machine}"


NOTHING_NEW = FlightmodeRelease("")
"""For plans that install no Flightmode."""


def build_release() -> FlightmodeRelease:
    """Return the release of the Flightmode that runs here.  Raises RequestWrong.

    It compiles and downloads nothing: `prepare` does, once the hosts are known.
    """
    return release_from_source(read_source(Path(flightmode.__file__).parent, distribution("flightmode")))


def release_from_source(source: ReleaseSource) -> FlightmodeRelease:
    """Return the release of this source.  Raises RequestWrong."""
    ready = [_read_prebuilt_binaries(Path(os.environ[READY]), source)] if os.environ.get(READY) else []
    binaries = [*ready, *filter(None, [source.binaries])]
    profile = chosen_profile()
    content = {**source.package, **source.about}
    content["binaries"] = binaries[0].to_tar() if binaries else profile.encode()
    interpreters = choose_interpreters(parse_lock(source.package[f"flightmode/{LOCK}"].decode()).pythons)
    content |= {f"python for {machine}": python.sha256.encode() for machine, python in interpreters.items()}
    own = [(OPERATOR, each) for each in binaries]
    return FlightmodeRelease(f"{source.version}-{hash_files(content)}", source, profile, interpreters, own)


def _read_prebuilt_binaries(wheel: Path, source: ReleaseSource) -> Binaries:
    """Return the binaries of a wheel that was built from the same Rust sources."""
    try:
        files = unpack_wheel(wheel.read_bytes())
        if extract_rust_files(files) == source.rust_files:
            return extract_binaries(files)
        why = f"was built from other Rust sources than this Flightmode ({source.version})"
    except OSError as wrong:
        why = f"can't be read as a wheel ({wrong})"
    except ValueError as wrong:
        why = str(wrong)
    text = f"{READY} names {wheel}, which {why}. Name another wheel, or unset {READY}"
    raise RequestWrong(text, hint=sh(t"ls -l {wheel}"))


def _build_wheel(source: ReleaseSource, binaries: Binaries, machine: str) -> Files:
    """Return Flightmode's wheel under its file name."""
    stem, tag = f"flightmode-{source.version}", f"cp314-abi3-linux_{machine}"
    programs = {f"{stem}.data/scripts/{name}": binaries.outputs[name] for name in PROGRAMS}
    header = f"Wheel-Version: 1.0\nGenerator: flightmode\nRoot-Is-Purelib: false\nTag: {tag}\n"
    files = {**source.package, EXTENSION_IN_WHEEL: binaries.extension, **programs}
    for name, content in {**source.about, "WHEEL": header.encode()}.items():
        files[f"{stem}.dist-info/{name}"] = content
    return {f"{stem}-{tag}.whl": pack_wheel(source.version, files)}
