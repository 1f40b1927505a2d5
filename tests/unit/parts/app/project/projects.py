"""Makes commits of a project."""

import subprocess
from collections.abc import Mapping
from pathlib import Path


def git(repository: Path, *words: str) -> None:
    who = (
        "-c",
        "user.name=test",
        "-c",
        "user.email=test@example.org",
        "-c",
        "commit.gpgSign=false",
    )
    subprocess.run(["git", "-C", repository, *who, *words], check=True, capture_output=True)


def commit(repository: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        (repository / name).parent.mkdir(parents=True, exist_ok=True)
        (repository / name).write_text(text)
    if not (repository / ".git").exists():
        git(repository, "init", "--template=")
    git(repository, "add", "--all")
    git(repository, "commit", "--allow-empty", "-m", "Sell hats")
