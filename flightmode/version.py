"""The version of Flightmode, as PEP 440 writes it.  contributing/releasing.md has the rules.

A release is `0.2.0`.  Any other build is `0.2.0.dev202612261915+g67b7881a`: the next release, the
commit's time in UTC, and the commit.  A shallow clone and `git archive` know both, and they know
neither the last tag nor the number of commits since.

setup.py runs this file by itself, so it may import only the standard library.
"""

import sys
import time
from pathlib import Path

# pip runs this file before it reads `requires-python`, so an old Python must be able to parse it.
if sys.version_info < (3, 14):
    sys.exit(
        f"Flightmode needs Python 3.14 or newer, and this is {sys.version.split()[0]}.\n"
        "uv fetches one for you (on a Mac: brew install uv). In Flightmode's directory, type:\n"
        "  uv tool install --python 3.14 ."
    )

NEXT = "0.4.0"
"""The release that this source leads to.  The commit with the tag `v` + NEXT is that release."""

STAMP = "version.txt"
"""The file in a built package that holds its version."""

CHECKOUT = f"{NEXT}.dev0+checkout"
"""What the services report when they run from a checkout: they start without asking git."""

_PACKAGE = Path(__file__).parent
_FORMAT = "%H %ct %D"
"""Commit, its time, and its tags.  .git_archival.txt has the same format."""
_SHIPPED = ("flightmode", "rust", "docs/runbook", "Cargo.toml", "Cargo.lock", "pyproject.toml")


def build_version() -> str:
    """Return the version that the build wrote into this package, or `CHECKOUT`."""
    try:
        return (_PACKAGE / STAMP).read_text().strip()
    except FileNotFoundError:
        return CHECKOUT


def version_with_commit() -> str:
    """Return the version with its commit, also in a checkout, where that takes two calls of git."""
    version = build_version()
    return version_from_source(_PACKAGE.parent) if version == CHECKOUT else version


def version_from_source(root: Path) -> str:
    """Return the version of a source package, an export of `git archive`, or a checkout."""
    if (root / "PKG-INFO").exists():
        lines = (root / "PKG-INFO").read_text(encoding="utf-8").splitlines()
        return next(line.split()[1] for line in lines if line.startswith("Version: "))
    archival = root / ".git_archival.txt"
    exported = archival.read_text(encoding="utf-8") if archival.exists() else ""
    if exported and not exported.startswith("$"):
        return _version_from_commit(exported, edited=False)
    # Without this check, git would describe any repository that the directory lies in.
    if (root / ".git").exists():
        # These options override the user's settings of git, which could hide a tag or a new file.
        plain = ("--no-show-signature", "--decorate=short", "--decorate-refs=refs/tags/")
        commit = _run_git(root, "log", "-1", *plain, f"--format={_FORMAT}")
        changes = _run_git(root, "status", "--porcelain", "--untracked-files=normal", "--", *_SHIPPED)
        if commit and changes is not None:
            return _version_from_commit(commit, edited=bool(changes))
    return f"{NEXT}.dev0+unknown"


def _version_from_commit(line: str, *, edited: bool) -> str:
    commit, at_s, names = f"{line.strip()} ".split(" ", 2)
    if f"tag: v{NEXT}" in names.strip().split(", ") and not edited:
        return NEXT
    minute = time.strftime("%Y%m%d%H%M", time.gmtime(int(at_s)))
    return f"{NEXT}.dev{minute}+g{commit[:8]}{'.dirty' if edited else ''}"


def _run_git(root: Path, *words: str) -> str | None:
    """Return what git prints, or None if git is missing or fails."""
    # Imported here: every process imports this module, and few ask git.
    import subprocess

    argv = ["git", "--no-optional-locks", "-C", str(root), *words]
    try:
        done = subprocess.run(argv, capture_output=True, encoding="utf-8", errors="replace")
    except OSError:
        return None
    return done.stdout if done.returncode == 0 else None
