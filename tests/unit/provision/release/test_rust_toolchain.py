"""The pins of the toolchain."""

import re
import tomllib
from pathlib import Path

import pytest

from flightmode.provision.release.rust_toolchain import read_pins

ROOT = Path(__file__).parents[4]


@pytest.mark.parametrize("machine", ["x86_64", "aarch64"])
def test_hosts_get_the_rust_that_the_workspace_requires(machine: str) -> None:
    required = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["rust-version"]
    archive = rf"dist/[\d-]+/([a-z-]+)-{re.escape(required)}\.\d+-{machine}-unknown-linux-gnu\.tar\.gz"
    assert [re.sub(archive, r"\1", path) for path in read_pins(machine)] == ["cargo", "rust-std", "rustc"]
