"""The dependencies that a host gets, downloaded by the real pip from a directory."""

import hashlib
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.errors import StepFailed, WheelRefused
from flightmode.provision.release import cache, download_dependency_wheels
from flightmode.provision.release.binaries_and_platforms import tar
from flightmode.provision.release.interpreter import ARCHIVE
from flightmode.provision.release.package_lock import LockedPackage
from flightmode.provision.release.wheels import FlightmodeRelease, release_from_source
from requirements.write_lock import render_package
from tests.unit.provision.release.parts import ARM, INTEL, TRIXIE, source, wheel

PURE = "lib-1-py3-none-any"


@pytest.fixture
def index(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path))
    return tmp_path


def publish(index: Path, *files: str) -> LockedPackage:
    """Put the wheels of one version on the index, and return its entry for a lock."""
    for file in files:
        wheel(index, file)
    paths = [index / f"{file}.whl" for file in files]
    hashes = {path.name: hashlib.sha256(path.read_bytes()).hexdigest() for path in paths}
    name, version, _ = files[0].split("-", 2)
    return LockedPackage(name, version, hashes)


def lock_release(*packages: LockedPackage) -> FlightmodeRelease:
    return release_from_source(source(lock="".join(render_package("dependencies", e) for e in packages)))


@pytest.mark.slow
def test_each_host_gets_the_locked_version_for_its_own_platform(index: Path) -> None:
    for_arm = "fast-1-cp314-cp314-manylinux2014_aarch64"
    for_trixie = "fast-1-cp311-abi3-manylinux_2_39_x86_64"
    old = replace(publish(index, PURE), marker='platform_machine == "aarch64"')
    release = lock_release(publish(index, for_arm, for_trixie), old)
    wheel(index, "fast-2-py3-none-any")
    assert release.dependencies_for(ARM).keys() == {ARCHIVE, f"{for_arm}.whl", f"{PURE}.whl"}
    assert release.dependencies_for(TRIXIE).keys() == {ARCHIVE, f"{for_trixie}.whl"}
    with pytest.raises(StepFailed, match=r"could not download .* for Debian 12 on x86_64"):
        release.dependencies_for(INTEL)


@pytest.mark.slow
def test_a_wheel_with_another_hash_is_refused_and_not_kept(index: Path) -> None:
    release = lock_release(publish(index, PURE))
    wheel(index, PURE, "Summary: changed")
    with pytest.raises(WheelRefused, match="download of lib==1 for Debian 12 on x86_64 does not"):
        release.dependencies_for(INTEL)
    assert not cache.cache_dir().exists()


def test_only_the_locked_content_counts_from_pip_and_from_the_cache(
    index: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    release, name = lock_release(publish(index, PURE)), f"{PURE}.whl"
    right = (index / name).read_bytes()
    downloads = [b"changed", right, right]
    monkeypatch.setattr(
        download_dependency_wheels,
        "_run_pip_download",
        lambda listed, _: listed.with_name(name).write_bytes(downloads.pop(0)),
    )
    with pytest.raises(WheelRefused, match=name):
        release.dependencies_for(INTEL)
    for _ in range(2):
        assert release.dependencies_for(INTEL)[name] == right
    assert len(downloads) == 1
    (entry,) = cache.cache_dir().glob("locked-*")
    cache.store_archive(entry.stem, tar({name: b"changed"}))
    assert release.dependencies_for(INTEL)[name] == right
    assert lock_release().name != release.name
