"""Tests which static files the machines serve, with the real program in a real shell."""

import json
import subprocess
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from flightmode.config import parse_config
from flightmode.errors import BuildFailed
from flightmode.model.app.app_paths import PROJECT_LINK, ROOT
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.operations.local.progress_events import News
from flightmode.parts.app.machines import lock_scripts
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.links import SshLink
from flightmode.parts.app.machines.state import DeployMachineState
from flightmode.parts.app.release.static import static_store
from flightmode.parts.app.release.static.catalog import (
    CollectedFolders,
    StaticInventory,
    StaticRelease,
    merge_catalogs,
)
from flightmode.parts.app.release.static.distribute import StaticFiles
from flightmode.parts.app.release.static.static_store import collect_release, publish_files
from flightmode.parts.app.release.static.steps import call_static_store, publish_static_files
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY, Site
from tests.unit.parts.app.machines.scratch import Scratch

TOML = WITH_ENTRY + 'static."/s/" = "files"\n'


def write_files(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


@dataclass
class StaticBed:
    hosts: dict[str, Scratch]
    news: list[News] = field(default_factory=list)

    def __post_init__(self) -> None:
        config = parse_config(TOML, name="it")
        links = {name: SshLink(config, host) for name, host in self.hosts.items()}
        self.machines = DeployMachines(config, links, self.news.append)
        for name, host in self.hosts.items():
            host.program("bin/sync", "#!/bin/sh\n")
            assert host.sh(lock_scripts.acquire_lock(self.machines.instance, self.machines.token, "jo")).status == 0
            self.machines.seen[name] = DeployMachineState(name)

    def build(self, name: str, release: str, files: dict[str, str]) -> None:
        write_files(self.hosts[name].root / "releases" / release, files)
        seen = self.machines.seen[name]
        self.machines.seen[name] = replace(seen, built=seen.built | {release})

    def switch(self, name: str, release: str) -> None:
        link = f"ln -sfn releases/{release} {ROOT}/current"
        assert self.hosts[name].sh(f"{link}\n{publish_static_files(ROOT)}").status == 0
        self.machines.seen[name] = replace(self.machines.seen[name], current=release)

    def read_served(self, name: str) -> dict[str, str]:
        top = self.hosts[name].root / "static/served/s"
        return {str(path.relative_to(top)): path.read_text() for path in top.rglob("*") if path.is_file()}


@pytest.mark.slow
async def test_all_machines_serve_all_releases_and_the_current_one_wins(tmp_path: Path) -> None:
    bed = StaticBed({name: Scratch(tmp_path / name) for name in ("ams", "fra")})
    static = StaticFiles(bed.machines)
    bed.build("ams", "a", {"files/a.css": "a", "files/same": "1", "files/x/y": "a"})
    bed.switch("ams", "a")
    bed.machines.record = DeployRecord(history=("a",))
    for name in bed.hosts:
        bed.build(name, "b", {f"files/{name}.css": name, "files/same": "2", "files/x": "b"})
    assert await static.are_outdated()
    assert await static.sync_to_machines("b", is_new=True) == {}
    assert not await static.are_outdated()
    shared = {"a.css": "a", "ams.css": "ams", "fra.css": "fra"}
    assert bed.read_served("ams") == shared | {"same": "1", "x/y": "a"}
    assert bed.read_served("fra") == shared | {"same": "2", "x": "b"}

    def read_times() -> set[float]:
        return {(host.root / "static/served/s/same").stat().st_mtime for host in bed.hosts.values()}

    assert len(read_times()) == 2
    bed.switch("ams", "b")
    assert (bed.read_served("ams"), len(read_times())) == (bed.read_served("fra"), 1)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("other", ["ams", "web2"])
async def test_no_machine_serves_a_file_of_an_application_s_machine(tmp_path: Path, other: str) -> None:
    bed = StaticBed({name: Scratch(tmp_path / name) for name in ("web", other)})
    static = StaticFiles(bed.machines)
    bed.build("web", "a", {"files/same": "web", "files/extra.js": "web"})
    bed.build(other, "a", {"files/same": other})
    problems = await static.sync_to_machines("a", is_new=True)
    assert list(problems) == ["web"]
    assert f"'/s/extra.js', but that of {other} has not" in problems["web"].text
    # A rollback only warns.  It leaves the file in the catalog of `web`, for the next deploy to find.
    assert await static.sync_to_machines("a", is_new=False) == {}
    assert bed.read_served(other) == {"same": other}
    bed.machines.record = DeployRecord(history=("a",))
    for name in bed.hosts:
        bed.build(name, "b", {"files/b": "b"})
    assert await static.sync_to_machines("b", is_new=True) == {}
    assert bed.read_served(other) == {"same": other, "b": "b"}
    assert bed.read_served("web") == {"same": "ams" if other == "ams" else "web", "extra.js": "web", "b": "b"}


@pytest.mark.slow
async def test_a_missing_folder_fails_a_deploy_and_no_rollback(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    async def collect(_: StaticFiles, name: str, release: str) -> StaticInventory:
        return StaticInventory(found={release: CollectedFolders({}, missing=("/s/",))})

    async def distribute(*_: object) -> None:
        site.events.append("share")

    await site.deploy("b")
    site.cluster_dir = replace(site.cluster_dir, config=parse_config(TOML, name="it"))
    monkeypatch.setattr(StaticFiles, "_collect_inventory", collect)
    monkeypatch.setattr(StaticFiles, "_distribute", distribute)
    for _ in range(2):
        with pytest.raises(BuildFailed, match=r'(?s)no static folder "files" for /s/.*Commit it'):
            await site.deploy("c")
        assert ("migrate" in site.story, site.releases) == (False, ["b", "b"])
    await site.deploys().rollback()
    assert (site.events[0], site.releases) == ("share", ["a", "a"])
    assert 'no static folder "files"' in site.cautions


def test_the_served_tree_is_built_again_only_if_it_differs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(static_store, "sync_disk", lambda _: None)
    write_files(tmp_path / "objects", {digit * 64: digit for digit in "12"})
    served = tmp_path / "served"

    def publish(**files: str) -> str:
        digests = {f"/s/{name}": text * 64 for name, text in files.items()}
        publish_files(tmp_path, [{"release": "a", "used": 1, "files": digests}])
        assert {path.name: path.read_text() for path in (served / "s").iterdir()} == files
        return served.readlink().name

    assert publish(a="1", b="1") == publish(a="1", b="1") != publish(a="2", b="1") != publish(a="2")
    (served / "s/a").unlink()
    publish(a="2")


def test_the_served_tree_follows_the_current_release(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(static_store, "sync_disk", lambda _: None)
    write_files(tmp_path / "static/objects", {digit * 64: digit for digit in "12"})
    catalog = [{"release": digit, "used": int(digit), "files": {"/a": digit * 64}} for digit in "12"]
    for release in "121":
        (tmp_path / "current").unlink(missing_ok=True)
        (tmp_path / "current").symlink_to(release)
        publish_files(tmp_path / "static", catalog)
        assert (tmp_path / "static/served/a").read_text() == release


def test_no_dot_file_and_nothing_outside_the_folder_is_collected(tmp_path: Path) -> None:
    release = tmp_path / "release"
    store = tmp_path / "store"
    (store / "objects").mkdir(parents=True)
    files = ("settings.py", "files/css/a.css", "files/.env", "files/.git/config")
    write_files(release / "backend", dict.fromkeys(files, "text"))
    write_files(tmp_path, {"home/secret": "secret"})
    (release / PROJECT_LINK).symlink_to("backend")
    links = {"files/b.css": "css/a.css", "files/css/loop": "..", "files/broken": "nothing"}
    leaks = {"files/code": "../settings.py", "files/env": ".env", "files/up": ".."}
    for name, target in (links | leaks | {"away": "../../home", "all": "."}).items():
        (release / "backend" / name).symlink_to(target)
    folders = {"/s/": "files", "/away/": "away", "/all/": "all", "/no/": "settings.py"}
    collected = collect_release(store, release, PROJECT_LINK, folders)
    assert sorted(collected["files"]) == ["/s/b.css", "/s/css/a.css"]
    assert collected["outside"] == ["/s/code", "/s/env", "/s/up"]
    assert collected["missing"] == ["/all/", "/away/", "/no/"]


@pytest.mark.slow_but_first
@pytest.mark.parametrize("folder", ["files", "files/folder"])
def test_a_loop_hides_no_link_from_the_machines_python(tmp_path: Path, folder: str) -> None:
    files = tmp_path / "releases/a/files"
    files.mkdir(parents=True)
    write_files(tmp_path, {"home/secret": "secret"})
    links = {"loop": "loop", "out": f"{tmp_path}/home", "file": "loop/../out/secret", "folder": "loop/../out"}
    for name, target in links.items():
        (files / name).symlink_to(target)
    releases = {"needed": [], "built": ["a"], "target": "a"}
    request = json.dumps({**releases, "folders": {"/s/": folder}, "setting": "", "project_link": PROJECT_LINK})
    output = subprocess.check_output(["sh", "-c", call_static_store(str(tmp_path), "collect", request)])
    assert json.loads(output)["objects"] == []


def test_links_that_multiply_the_urls_are_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(static_store, "MOST_NAMES", 100)
    for depth in range(8):
        folder = tmp_path / f"release/files/{depth}"
        folder.mkdir(parents=True)
        for name in "ab":
            (folder / name).symlink_to(f"../{depth + 1}")
    with pytest.raises(SystemExit, match="has over 100 static files"):
        collect_release(tmp_path, tmp_path / "release", PROJECT_LINK, {"/s/": "files"})


def test_a_release_leaves_half_of_the_free_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=10))
    (tmp_path / "objects").mkdir()
    write_files(tmp_path, {"twins/files/a": "same", "twins/files/b": "same"})
    assert len(collect_release(tmp_path, tmp_path / "twins", PROJECT_LINK, {"/s/": "files"})["files"]) == 2
    write_files(tmp_path, {"release/files/a": "four", "release/files/b": "more"})
    with pytest.raises(SystemExit, match="more than half"):
        collect_release(tmp_path, tmp_path / "release", PROJECT_LINK, {"/s/": "files"})


def test_failed_deploys_never_push_out_the_previous_release() -> None:
    stored = tuple(StaticRelease(name, "set", at, {}) for at, name in enumerate("abcdefgh"))
    catalog = merge_catalogs([StaticInventory(stored)], "set", ["b", "c", "h"])
    assert "".join(entry.release for entry in catalog) == "hcbgf"


def test_files_of_an_earlier_setting_stay_only_where_the_new_folder_is_missing() -> None:
    stored = tuple(StaticRelease(name, "old", 1, {"/s/old": "1"}) for name in "abc")
    collected = {"a": CollectedFolders({"/s/new": "2"}), "b": CollectedFolders({}, ("/s/",))}
    catalog = merge_catalogs([StaticInventory(stored, collected, frozenset("12"))], "new", ["a"])
    assert [(entry.release, *entry.files) for entry in catalog] == [("a", "/s/new"), ("b", "/s/old")]
