"""Tests the build of the manual's site: its navigation, its links and its lists."""

import re
from pathlib import Path

import pytest
from markdown import markdown
from markdown_it import MarkdownIt

from tests.house.manual import (
    ROOT,
    BrokenManual,
    build_navigation,
    build_site,
    indent_lists,
    locate_files,
    rewrite_links,
    unescape_pipes,
)


@pytest.fixture
def root(tmp_path: Path) -> Path:
    """A repository with a small manual."""
    files = {
        "docs/zensical.toml": (ROOT / "docs" / "zensical.toml").read_text(),
        "docs/README.md": "# All\n\n## Help\n\n- [Codes](codes/)\n- [Risks](../SECURITY.md)\n",
        "docs/codes/README.md": "# Codes\n\n[One](one.md), and [all](../README.md).\n",
        "docs/codes/one.md": "# One\n",
        "SECURITY.md": "# Security\n\n## Who can't\n",
        "src/main.py": "",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


def test_every_page_of_the_manual_has_a_place() -> None:
    assert len(build_navigation(ROOT)) > 1


def test_the_manual_stays_short_enough_to_read() -> None:
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    assert sum(len(page.read_text().split()) for page in pages) <= 90_000


def test_the_navigation_follows_the_index(root: Path) -> None:
    codes = {"Codes": ["codes/README.md", "codes/one.md"]}
    assert build_navigation(root)[1] == {"Help": [codes, {"Risks": "project/security.md"}]}


@pytest.mark.parametrize("name", ["docs/new.md", "docs/codes/two.md", "NEW.md"])
def test_a_page_without_a_place_fails_the_build(root: Path, name: str) -> None:
    (root / name).write_text("# New\n")
    with pytest.raises(BrokenManual, match=name):
        build_site(root, root / "room")


def test_a_link_out_of_the_manual_leads_to_a_page_or_shows_the_path(root: Path) -> None:
    page = root / "docs" / "codes" / "one.md"
    page.write_text("[`[a]`](../../SECURITY.md#who-cant), [the code](../../src/main.py)")
    shown = "[`[a]`](../project/security.md#who-cant), the code (`src/main.py`)"
    assert rewrite_links(page, root, locate_files(root)) == shown


def test_a_link_to_a_missing_file_fails_the_build(root: Path) -> None:
    (root / "docs" / "codes" / "one.md").write_text("[the code](../../src/gone.py)")
    with pytest.raises(BrokenManual, match="gone"):
        build_site(root, root / "room")


def test_nested_lists_look_as_on_a_git_host() -> None:
    text = "Steps:\n1. One\n   - inner\n     goes on\n   - next\n2. Two\n"
    ours, theirs = markdown(indent_lists(text)), MarkdownIt().render(text)
    assert re.findall(r"</?\w+", ours) == re.findall(r"</?\w+", theirs)


def test_an_item_after_one_of_several_paragraphs_is_an_item() -> None:
    assert markdown(indent_lists("1. One\n\n   More\n2. Two\n")).count("<li>") == 2


def test_a_command_in_a_table_can_be_copied() -> None:
    table = unescape_pipes("| do | why |\n|---|---|\n| `a \\| b` | c \\| d |\n")
    cells = re.findall(r"<td>(.*)</td>", markdown(table, extensions=["tables"]))
    assert cells == ["<code>a | b</code>", "c | d"]


@pytest.mark.slow
def test_a_generated_page_is_in_the_site_and_its_navigation(root: Path) -> None:
    site = build_site(root, root / "room", {"codes/all.md": "# Every code\n\n[One](one.md)\n"})
    assert (site / "codes" / "all" / "index.html").exists()
    assert 'href="./codes/all/"' in (site / "index.html").read_text()


@pytest.mark.slow
def test_a_dead_anchor_fails_the_build(root: Path) -> None:
    page = root / "docs" / "codes" / "one.md"
    page.write_text("# One\n\n[Who](../../SECURITY.md#who-cant)\n")
    assert (build_site(root, root / "room") / "codes" / "one" / "index.html").exists()
    page.write_text("# One\n\n[Who](../../SECURITY.md#who-can)\n")
    with pytest.raises(BrokenManual, match="Zensical"):
        build_site(root, root / "room")
