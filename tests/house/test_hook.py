"""`./dev hook` and the pre-commit hook, on a small repository of the test's own."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PYPROJECT = """
[tool.importlinter]
root_package = "sample"

[[tool.importlinter.contracts]]
name = "layers"
type = "layers"
layers = ["sample.high", "sample.low"]
"""
UNUSED_IMPORT = "import os\n"


def run(where: Path, *argv: str) -> subprocess.CompletedProcess[str]:
    """Run a command without the user's git settings, and without those of a calling hook."""
    env = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    env |= {"GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_NOSYSTEM": "1"}
    for role in ("AUTHOR", "COMMITTER"):
        env |= {f"GIT_{role}_NAME": "test", f"GIT_{role}_EMAIL": "test@example.invalid"}
    return subprocess.run(argv, cwd=where, env=env, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)


def succeed(where: Path, *argv: str) -> None:
    done = run(where, *argv)
    assert done.returncode == 0, done.stdout


def stage(where: Path, name: str, text: str) -> None:
    (where / name).parent.mkdir(exist_ok=True)
    (where / name).write_text(text)
    succeed(where, "git", "add", name)


def commit(where: Path) -> subprocess.CompletedProcess[str]:
    return run(where, "git", "commit", "--message", "change")


@pytest.fixture
def repo(tmp_path: Path) -> Path:
    """A checkout with our `dev`, our hook script, a package of two layers, and no hook yet."""
    home = tmp_path / "a checkout"
    (home / ".ci").mkdir(parents=True)
    programs = shutil.ignore_patterns("*.py", "__pycache__")
    shutil.copytree(ROOT / "requirements", home / "requirements", ignore=programs)
    for name in ("dev", ".ci/pre-commit"):
        shutil.copy(ROOT / name, home / name)
    succeed(home, "git", "init")
    succeed(home, "git", "add", "dev", ".ci", "requirements")
    stage(home, "pyproject.toml", PYPROJECT)
    for name in ("__init__", "high", "low"):
        stage(home, f"sample/{name}.py", "")
    assert commit(home).returncode == 0
    (home / ".venv").symlink_to(sys.prefix)
    return home


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("text", "message"),
    [
        (UNUSED_IMPORT, "F401"),
        ("x=1\n", "not formatted"),
        ("from sample import high\n\nprint(high)\n", "breaks the layers"),
    ],
)
def test_a_commit_with_a_mistake_is_refused(repo: Path, text: str, message: str) -> None:
    succeed(repo, "./dev", "hook")
    stage(repo, "sample/low.py", text)
    refused = commit(repo)
    assert refused.returncode == 1
    assert message in refused.stdout


@pytest.mark.slow
def test_the_staged_text_is_checked_and_not_the_working_copy(repo: Path) -> None:
    succeed(repo, "./dev", "hook")
    stage(repo, "sample/low.py", UNUSED_IMPORT)
    (repo / "sample/low.py").write_text("x = 1\n")
    assert "F401" in commit(repo).stdout
    stage(repo, "sample/low.py", "x = 1\n")
    (repo / "sample/low.py").write_text(UNUSED_IMPORT)
    assert commit(repo).returncode == 0
    assert "F401" in run(repo, "git", "commit", "--all", "--message", "change").stdout


@pytest.mark.slow
def test_one_installation_serves_every_worktree(repo: Path, tmp_path: Path) -> None:
    other = tmp_path / "worktree"
    succeed(repo, "git", "worktree", "add", str(other))
    succeed(other, "./dev", "hook")
    for where in (repo, other):
        stage(where, "sample/low.py", UNUSED_IMPORT)
        assert "F401" in commit(where).stdout
        stage(where, "sample/low.py", "x = 1\n")
        assert commit(where).returncode == 0


@pytest.mark.slow
def test_without_the_tools_only_a_commit_that_needs_them_is_refused(repo: Path) -> None:
    succeed(repo, "./dev", "hook")
    (repo / ".venv").unlink()
    stage(repo, "notes.md", "text\n")
    assert commit(repo).returncode == 0
    stage(repo, "sample/low.py", "x = 1\n")
    refused = commit(repo)
    assert refused.returncode == 1
    assert "ruff is not installed" in refused.stdout


@pytest.mark.slow
def test_the_hook_can_be_installed_twice_and_removed(repo: Path) -> None:
    for words in ((), (), ("--remove",), ("--remove",)):
        succeed(repo, "./dev", "hook", *words)
    stage(repo, "sample/low.py", UNUSED_IMPORT)
    assert commit(repo).returncode == 0


@pytest.mark.slow
def test_a_hook_of_the_user_is_kept_and_the_printed_line_works_in_it(repo: Path) -> None:
    hook, own = repo / ".git/hooks/pre-commit", "#!/bin/sh\necho mine\n"
    hook.parent.mkdir(exist_ok=True)
    hook.write_text(own)
    hook.chmod(0o755)
    assert run(repo, "./dev", "hook", "--remove").returncode == 1
    refused = run(repo, "./dev", "hook")
    assert refused.returncode == 1
    assert hook.read_text() == own
    hook.write_text(own + refused.stdout.rpartition("add this line to it: ")[2])
    stage(repo, "sample/low.py", UNUSED_IMPORT)
    assert "F401" in commit(repo).stdout


@pytest.mark.slow
def test_nothing_is_installed_while_git_looks_for_hooks_elsewhere(repo: Path) -> None:
    succeed(repo, "git", "config", "core.hooksPath", "shared")
    refused = run(repo, "./dev", "hook")
    assert refused.returncode == 1
    assert "shared/pre-commit" in refused.stdout
    assert not (repo / "shared").exists()
    assert not (repo / ".git/hooks/pre-commit").exists()


@pytest.mark.slow
def test_an_unknown_argument_installs_nothing(repo: Path) -> None:
    refused = run(repo, "./dev", "hook", "--delete")
    assert refused.returncode == 1
    assert "--delete" in refused.stdout
    assert not (repo / ".git/hooks/pre-commit").exists()
