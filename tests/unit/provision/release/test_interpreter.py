"""The Python that hosts get: where it comes from, and what is refused."""

import asyncio
import hashlib
import json
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.errors import RequestWrong, StepFailed, WheelRefused
from flightmode.provision.desired.desired_state import HostRole
from flightmode.provision.release import cache
from flightmode.provision.release.binaries_and_platforms import untar
from flightmode.provision.release.compile_on_host import LOOK
from flightmode.provision.release.interpreter import ARCHIVE, MIRROR, ORIGIN, choose_interpreters
from flightmode.provision.release.package_lock import LockedPython
from flightmode.provision.release.wheels import FlightmodeRelease, release_from_source
from requirements.write_lock import render_python
from tests.unit.provision.release.parts import ARM, INTEL, binaries, list_python, source
from tests.unit.provision.release.prepare_setup import Host, prepare_all

LOCKED = LockedPython("x86_64", "3.14.1", "20260101/cpython%2Bx.tar.gz", hashlib.sha256(b"locked").hexdigest())


@pytest.fixture
def mirrored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The locked archive in a mirror."""
    archive = tmp_path / "mirror/20260101/cpython+x.tar.gz"
    archive.parent.mkdir(parents=True)
    archive.write_bytes(b"locked")
    monkeypatch.setenv(MIRROR, f"{archive.parents[1].as_uri()}/")
    return archive


def lock_release(python: LockedPython = LOCKED) -> FlightmodeRelease:
    return release_from_source(source(compiled=binaries(), lock=render_python(python)))


def test_a_mirror_changes_the_address_but_neither_the_checksum_nor_the_release(
    mirrored: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from_mirror = lock_release()
    monkeypatch.delenv(MIRROR)
    python = choose_interpreters([LOCKED])["x86_64"]
    assert (python.url, python.sha256) == (f"{ORIGIN}/{LOCKED.path}", LOCKED.sha256)
    assert lock_release().name == from_mirror.name
    assert lock_release(replace(LOCKED, sha256="0" * 64)).name != from_mirror.name


def test_a_host_gets_it_with_the_wheels_and_later_from_the_cache(mirrored: Path) -> None:
    assert untar(lock_release().archive_for(INTEL, HostRole.APP))[ARCHIVE] == b"locked"
    cache.store_archive(f"python-{LOCKED.sha256}", b"changed")
    assert lock_release().dependencies_for(INTEL) == {ARCHIVE: b"locked"}
    mirrored.unlink()
    assert lock_release().dependencies_for(INTEL) == {ARCHIVE: b"locked"}


def test_another_content_is_refused_and_not_kept(mirrored: Path) -> None:
    mirrored.write_bytes(b"changed")
    with pytest.raises(WheelRefused, match=f"does not have the SHA-256 {LOCKED.sha256}"):
        lock_release().dependencies_for(INTEL)
    assert list(cache.cache_dir().glob("python-*")) == []


def test_a_failed_download_names_the_variable_before_a_host_is_changed(mirrored: Path, tmp_path: Path) -> None:
    mirrored.unlink()
    host = Host(tmp_path / "ams")
    with pytest.raises(StepFailed, match=f"could not download Python 3.14.1 .* name a mirror in {MIRROR}"):
        asyncio.run(prepare_all(lock_release(), {"ams": host}, print))
    assert host.ran == [LOOK]


def test_a_list_gives_its_newest_plain_build_and_makes_another_release(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = lock_release().name
    builds = [list_python(tmp_path, "x86_64", patch=patch) for patch in (10, 9)]
    others = [{"variant": "freethreaded"}, {"libc": "musl"}, {"minor": 15}, {"prerelease": "rc1"}, {"os": "darwin"}]
    others.append({"arch": {"family": "x86_64", "variant": "v3"}})
    builds += [list_python(tmp_path, "x86_64", patch=11) | other for other in others]
    (tmp_path / "own.json").write_text(json.dumps(dict(enumerate(builds))))
    monkeypatch.setenv(MIRROR, str(tmp_path / "own.json"))
    assert lock_release().dependencies_for(INTEL) == {ARCHIVE: b"x86_64-10"}
    assert lock_release().name != before
    with pytest.raises(StepFailed, match=r"has no Python 3\.14 for Linux with glibc on aarch64"):
        lock_release().dependencies_for(ARM)


@pytest.mark.parametrize(
    ("value", "words"),
    [("mirror.test", "must begin with https://"), ("lost.json", "can't be read"), ("bad.json", "with a `sha256`")],
)
def test_a_wrong_value_is_explained(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, value: str, words: str) -> None:
    (tmp_path / "bad.json").write_text(json.dumps({"a": list_python(tmp_path, "x86_64") | {"sha256": None}}))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(MIRROR, value)
    with pytest.raises(RequestWrong, match=words):
        lock_release()
