"""Flightmode's name in package indexes, and its version in the changelog."""

import re

import pytest

from flightmode.version import NEXT
from tests.house.shape_setup import ROOT, tracked

NAME = "flightmode"
BY_NAME = re.compile(
    rf"\b(?:(?:pip3?|pipx|uv tool|uv)\s+(?:install|add|run|download)|uvx)\s+(?:-[\w-]+\s+)*['\"]?"
    rf"{NAME}(?![\w/-]|\.\w|\s*@)"
)


@pytest.mark.parametrize("command", ["pip install", "pip install -U", "pipx install", "uv tool install", "uvx"])
def test_an_install_by_name_is_found(command: str) -> None:
    assert BY_NAME.search(f"`{command} {NAME}`")
    assert BY_NAME.search(f"{command} '{NAME}[dev]'")
    assert not BY_NAME.search(f"{command} {NAME}-0.2.0.tar.gz")


def test_nothing_tells_a_user_to_install_by_name() -> None:
    """The name is not ours in any index, and its owner there would be root on the servers."""
    files = tracked("*.py", "*.md", "*.rs", "*.sh", "*.toml", "*.html", "dev")
    assert [str(path) for path in files if BY_NAME.search(path.read_text())] == []


def test_the_changelog_begins_with_the_next_release() -> None:
    first, *released = re.findall(r"(?m)^## (\S+)", (ROOT / "CHANGELOG.md").read_text())
    assert first == NEXT
    assert NEXT not in released
