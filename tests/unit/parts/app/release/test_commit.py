"""Tests what is packed of a project, with real git."""

import hashlib
import io
import subprocess
import tarfile
from pathlib import Path

import pytest

from flightmode.config.app import Application
from flightmode.errors import ProjectUnfit, RequestWrong
from flightmode.parts.app.machines.provision.units import RUN_SCRIPT
from flightmode.parts.app.project.git_commit import read_project, refuse_other_checkout
from flightmode.parts.app.release.archive import read_plan
from flightmode.parts.app.release.source.pack import pack_release
from tests.unit.parts.app.project.projects import commit, git
from tests.unit.parts.app.project.samples import read_sample

APP = Application()


def test_a_subdirectory_is_sent_as_it_was_committed(tmp_path: Path) -> None:
    shop = tmp_path / "my shop"
    commit(tmp_path, {"my shop/requirements.txt": "old\n", "my shop/ü/a.py": "", "other": ""})
    git(tmp_path, "config", "core.autocrlf", "true")
    (shop / "requirements.txt").write_text("new\n")
    (tmp_path / "other").write_text("changed")
    packed = pack_release(shop, "HEAD", APP)
    with tarfile.open(fileobj=io.BytesIO(packed.archive)) as files:
        assert files.getnames()[1:] == ["requirements.txt", "ü", "ü/a.py"]
        assert (file := files.extractfile("requirements.txt"))
        assert file.read() == b"old\n"
    assert packed.release.startswith(packed.commit[:12])
    assert packed.subject == "Sell hats"
    assert "1 uncommitted change (" in packed.caution
    assert pack_release(shop, "HEAD", Application(build="make")).release != packed.release
    for project, revision, why in (
        (tmp_path, "HEAD", r"has no requirements\.txt"),
        (shop, "--help", "has no commit '--help'"),
        (tmp_path / "other", "HEAD", "not a directory"),
    ):
        with pytest.raises(ProjectUnfit, match=why):
            pack_release(project, revision, APP)


def test_half_a_project_is_refused(tmp_path: Path) -> None:
    (tmp_path / "shared").symlink_to("../shared")
    (tmp_path / "inside").symlink_to("pyproject.toml")
    commit(tmp_path, {"pyproject.toml": "", "a.png": "version https://git-lfs.github.com/spec/v1\n"})
    git(tmp_path, "update-index", "--add", "--cacheinfo", f"160000,{'1' * 40},theme")
    git(tmp_path, "commit", "-m", "Add a theme")
    with pytest.raises(ProjectUnfit) as refused:
        pack_release(tmp_path, "HEAD", APP)
    assert [line.strip() for line in refused.value.message.splitlines()[1:-1]] == [
        "theme is a submodule",
        "a.png is a Git LFS pointer",
        "shared is a link out of the project",
    ]


@pytest.mark.parametrize(
    "secret",
    [f"cluster/{path}" for path in ("secrets/app", "ca/ca.key", "secrets/owner-a", "cache/ams/tls/client.key")],
)
def test_the_secrets_of_the_cluster_are_never_sent(tmp_path: Path, secret: str) -> None:
    commit(tmp_path, {"pyproject.toml": "", "cluster/flightmode.toml": "", "tests/ca.key": ""})
    pack_release(tmp_path, "HEAD", Application())
    commit(tmp_path, {secret: "x"})
    with pytest.raises(ProjectUnfit, match=secret):
        pack_release(tmp_path, "HEAD", Application())


def test_an_absolute_link_must_lead_to_something_that_the_machines_have(tmp_path: Path) -> None:
    (tmp_path / "media").symlink_to("/var/lib/flightmode-app/media")
    (tmp_path / "static").symlink_to("/home/jo/static")
    commit(tmp_path, {"pyproject.toml": ""})
    with pytest.raises(ProjectUnfit, match="incomplete:\n  static is a link out of the project\nC"):
        pack_release(tmp_path, "HEAD", Application())


def test_another_database_makes_another_release_so_that_it_is_migrated(tmp_path: Path) -> None:
    commit(tmp_path, {"pyproject.toml": ""})
    first, other = (pack_release(tmp_path, "HEAD", Application(database=name)) for name in "ab")
    assert first.release != other.release


def test_only_new_settings_change_the_name_of_a_release(tmp_path: Path) -> None:
    commit(tmp_path, {"pyproject.toml": '[project]\nrequires-python = ">=3.10"'})
    older = hashlib.sha256(b"\0\0\0app").hexdigest()[:4]
    packed = pack_release(tmp_path, "HEAD", APP)
    assert packed.release == f"{packed.commit[:12]}-{older}"
    assert pack_release(tmp_path, "HEAD", Application(python_packages=("a",))).release != packed.release


@pytest.mark.parametrize("files", [{"pyproject.toml": "", ".python-version": "3.14"}, read_sample("poetry-2")])
def test_a_build_that_an_older_flightmode_got_wrong_has_another_name(tmp_path: Path, files: dict[str, str]) -> None:
    commit(tmp_path, files)
    older = hashlib.sha256(b"\0\0\0app").hexdigest()[:4]
    assert not pack_release(tmp_path, "HEAD", APP).release.endswith(older)


def test_an_editable_package_from_git_arrives_as_a_plain_one(tmp_path: Path) -> None:
    line = "git+https://a.test/b@v1#egg=b\n"
    commit(tmp_path, {"requirements.txt": "-r base.txt", "base.txt": f"-e .\n-e {line}"})
    with tarfile.open(fileobj=io.BytesIO(pack_release(tmp_path, "HEAD", APP).archive)) as files:
        assert files.getnames().count("base.txt") == 1
        assert (file := files.extractfile("base.txt"))
        assert file.read().decode() == f"-e .\n{line}"


def test_a_lock_that_git_would_leave_out_is_refused(tmp_path: Path) -> None:
    commit(tmp_path, {**read_sample("uv"), ".gitattributes": "*.lock export-ignore"})
    with pytest.raises(ProjectUnfit, match=r"uv\.lock decides the build"):
        pack_release(tmp_path, "HEAD", APP)


def test_another_checkout_of_the_project_is_not_taken_for_it(tmp_path: Path) -> None:
    shop, fix, other = (tmp_path / name for name in ("shop", "fix", "other"))
    commit(shop, {"pyproject.toml": ""})
    commit(other, {"notes": ""})
    git(shop, "worktree", "add", str(fix))
    for directory in (shop, fix, other, tmp_path):
        refuse_other_checkout(shop, directory)
    commit(fix, {"repair.py": ""})
    with pytest.raises(RequestWrong, match="another checkout"):
        refuse_other_checkout(shop, fix)


def test_a_member_of_a_workspace_brings_the_root_and_runs_in_its_directory(tmp_path: Path) -> None:
    workspace = '[tool.uv.workspace]\nmembers = ["apps/*"]\nexclude = ["apps/other"]'
    members = {f"shop/apps/{name}/pyproject.toml": "" for name in ("api", "other")}
    root = {"shop/pyproject.toml": workspace, "shop/.python-version": "3.14", "outside": ""}
    commit(tmp_path, root | members)
    assert read_project(tmp_path / "shop/apps/other").list_paths() == ["pyproject.toml"]
    assert read_project(tmp_path / "shop/apps/other").directory == "."
    archive = pack_release(tmp_path / "shop/apps/api", "HEAD", APP).archive
    assert (plan := read_plan(archive))
    assert plan.python.list_minors() == [14]
    (release := tmp_path / "release").mkdir()
    subprocess.run(["tar", "-xz"], input=archive, cwd=release, check=True)
    assert not (release / "outside").exists()
    run = ["sh", "-c", RUN_SCRIPT, "run", str(release), "echo $PWD $VIRTUAL_ENV"]
    assert subprocess.check_output(run, text=True) == f"{release}/apps/api {release}/.venv\n"
