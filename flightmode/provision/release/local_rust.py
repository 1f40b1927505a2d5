"""Judges whether this machine's Rust can compile Flightmode.

setup.py runs this file before anything is installed, so it imports only the standard library.
"""

import re
import shutil
import subprocess
import tomllib
from pathlib import Path


def has_current_rust(workspace: Path) -> bool:
    """Whether cargo runs, and is no older than the `rust-version` in that workspace's Cargo.toml."""
    if shutil.which("cargo") is None:
        return False
    # rustup chooses a toolchain by the directory.  Without any toolchain, its `cargo` prints only an error.
    answer = subprocess.run(
        ["cargo", "--version"], cwd=workspace, stdin=subprocess.DEVNULL, capture_output=True, text=True
    )
    manifest = tomllib.loads((workspace / "Cargo.toml").read_text())
    return _parse_version(answer.stdout) >= _parse_version(manifest["workspace"]["package"]["rust-version"])


def _parse_version(text: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", text)[:2]]
