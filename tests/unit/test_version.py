"""A build has the same version, however its source was obtained."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest
from packaging.version import Version

from flightmode.version import NEXT, version_from_source
from tests.operator_machine import ROOT, git


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Create a git repository with two commits and no tag."""
    root = tmp_path / "checkout"
    (root / "flightmode").mkdir(parents=True)
    for name in (".gitattributes", ".git_archival.txt"):
        shutil.copy(ROOT / name, root)
    git(root, "init", "--quiet")
    for text in ("first", "second"):
        (root / "flightmode" / "code.py").write_text(text)
        git(root, "add", "--all")
        git(root, "commit", "--quiet", "--message", text)
    return root


def copies(checkout: Path) -> list[Path]:
    """The checkout, a shallow clone, and an export of `git archive`."""
    shallow, export, archive = (checkout.parent / name for name in ("shallow", "export", "a.tar"))
    git(checkout, "clone", "--quiet", "--depth=1", checkout.as_uri(), str(shallow))
    git(checkout, "archive", f"--output={archive}", "HEAD")
    export.mkdir()
    subprocess.run(["tar", "-xf", archive, "-C", export], check=True)
    return [checkout, shallow, export]


def test_a_build_between_releases_has_its_commit_and_sorts_between_them(checkout: Path) -> None:
    git(checkout, "tag", "v0.1.0")
    git(checkout, "tag", f"v{NEXT}1")
    expected = f"{NEXT}.dev202601020304+g{git(checkout, 'rev-parse', 'HEAD')[:8]}"
    assert [version_from_source(each) for each in copies(checkout)] == [expected] * 3
    assert str(Version(expected)) == expected
    assert Version("0.1.0") < Version(expected) < Version(NEXT)


def test_the_tagged_commit_is_the_release(checkout: Path) -> None:
    git(checkout, "tag", "--annotate", "--message", "release", f"v{NEXT}")
    assert [version_from_source(each) for each in copies(checkout)] == [NEXT] * 3


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    "setting",
    ["log.decorate=full", "log.excludeDecoration=refs/tags", "status.showUntrackedFiles=no"],
)
def test_the_settings_of_git_do_not_change_the_version(checkout: Path, setting: str) -> None:
    git(checkout, "tag", f"v{NEXT}")
    git(checkout, "config", *setting.split("="))
    assert version_from_source(checkout) == NEXT
    (checkout / "flightmode" / "more.py").write_text("shipped")
    assert version_from_source(checkout).endswith(".dirty")


def test_an_edited_release_is_no_release(checkout: Path) -> None:
    git(checkout, "tag", f"v{NEXT}")
    (checkout / "notes.txt").write_text("not shipped")
    assert version_from_source(checkout) == NEXT
    (checkout / "flightmode" / "more.py").write_text("shipped")
    assert re.fullmatch(rf"{NEXT}\.dev\d{{12}}\+g[0-9a-f]{{8}}\.dirty", version_from_source(checkout))


def test_a_copy_inside_another_repository_does_not_take_that_one_s_commit(checkout: Path) -> None:
    shutil.copy(ROOT / ".git_archival.txt", checkout / "flightmode")
    assert version_from_source(checkout / "flightmode") == f"{NEXT}.dev0+unknown"


def test_without_git_the_commit_is_unknown(checkout: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(checkout))
    assert version_from_source(checkout) == f"{NEXT}.dev0+unknown"
