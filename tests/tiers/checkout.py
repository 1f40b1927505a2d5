"""Tells whether the checkout holds exactly one commit, and whether it has been touched since."""

import subprocess
import sys
from hashlib import sha256
from pathlib import Path


def git(root: Path, *words: str) -> list[str]:
    """Return the lines that git prints. Exit if it fails."""
    # Without that option, `git status` as root would take the index from its owner.
    argv = ["git", "--no-optional-locks", "-c", "core.quotePath=false", *words]
    done = subprocess.run(argv, cwd=root, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"git {' '.join(words)}: {done.stderr.strip()}")
    return [line for line in done.stdout.splitlines() if line]


def resolve_commit(root: Path, name: str) -> str:
    return git(root, "rev-parse", "--verify", f"{name}^{{commit}}")[0]


def head(root: Path) -> str:
    return resolve_commit(root, "HEAD")


def uncommitted(root: Path) -> list[str]:
    """The changed files, the new ones that git does not ignore, and those whose changes git was told to overlook."""
    overlooked = [f"hidden by git update-index: {line[2:]}" for line in git(root, "ls-files", "-v") if line[0] != "H"]
    return git(root, "status", "--porcelain", "--untracked-files=normal") + overlooked


def imports_from(root: Path, package: str) -> bool:
    """Whether a program that a test starts finds the package in this checkout. pytest itself always does."""
    argv = [sys.executable, "-P", "-c", f"import {package}; print({package}.__file__)"]
    found = subprocess.run(argv, cwd=root, capture_output=True, text=True, check=False).stdout.strip()
    return Path(found).resolve() == (root / package / "__init__.py").resolve()


def fingerprint(root: Path) -> str:
    """A text that changes with the commit and with any edit, even one that was taken back."""
    changes = uncommitted(root)
    written = [] if changes else [(root / name).lstat().st_mtime_ns for name in git(root, "ls-files")]
    return sha256(repr((head(root), changes, written)).encode()).hexdigest()
