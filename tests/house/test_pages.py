"""Checks that the tests, files and headings that the documentation names exist."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PAGES = [*sorted(ROOT.glob("docs/**/*.md")), *sorted(ROOT.glob("contributing/**/*.md")), *sorted(ROOT.glob("*.md"))]
LINK = re.compile(r"\]\((?!https?:|#|mailto:)([^)#\s]+)")
DEFINED = re.compile(r"^\s*(?:async def|def|fn) (\w+)", re.MULTILINE)


BAD_DAYS = ROOT / "contributing" / "bad-days.md"
WITHOUT = "## Shown without real processes"
ON_REAL_PROCESSES = ("tests/integration", "tests/contract", "tests/hosts")


def names_in(text: str) -> set[str]:
    return set(re.findall(r"`(?:\w+::)?(test_\w+)`", text))


def named_tests(*pages: Path) -> set[str]:
    return {name for page in pages for name in names_in(page.read_text())}


def written_tests(*places: str) -> set[str]:
    sources = [source for place in places for source in (ROOT / place).rglob("*.[pr][ys]")]
    return {name for source in sources for name in DEFINED.findall(source.read_text())}


def test_every_test_that_a_page_names_is_written() -> None:
    assert named_tests(*PAGES) - written_tests("tests", "rust") == set()


def test_every_bad_day_is_made_to_happen_on_real_processes() -> None:
    real, heading, _ = BAD_DAYS.read_text().partition(WITHOUT)
    assert heading, "the page says which are not"
    named = names_in(real)
    assert named
    assert named - written_tests(*ON_REAL_PROCESSES) == set()


@pytest.mark.parametrize("page", PAGES, ids=[str(page.relative_to(ROOT)) for page in PAGES])
def test_every_link_of_a_page_leads_to_a_file(page: Path) -> None:
    links = LINK.findall(page.read_text())
    assert [link for link in links if not (page.parent / link).exists()] == []


@pytest.mark.parametrize("page", PAGES, ids=[str(page.relative_to(ROOT)) for page in PAGES])
def test_every_source_file_that_a_page_names_exists(page: Path) -> None:
    """A path starts at the root of the repository, or in `flightmode/`."""
    named = re.findall(r"`([\w-]+/[\w/-]+\.(?:py|rs))`", page.read_text())
    homes = (ROOT, ROOT / "flightmode")
    assert [name for name in named if not any((home / name).exists() for home in homes)] == []


def test_the_figures_of_the_readme_are_those_of_the_page_that_has_their_method() -> None:
    figures = (ROOT / "README.md").read_text().partition("## Figures")[2].partition("\n## ")[0]
    tables = re.findall(r"(?m)(?:^\|.*\n)+", figures)
    assert re.search(r"\d s", tables[0])
    page = (ROOT / "docs" / "reference" / "figures.md").read_text()
    assert [table for table in tables if table not in page] == []


@pytest.mark.parametrize("page", PAGES, ids=[str(page.relative_to(ROOT)) for page in PAGES])
def test_every_link_to_a_heading_finds_it(page: Path) -> None:
    for file, anchor in re.findall(r"\]\((?!https?:)([^)#\s]*)#([^)\s]+)\)", page.read_text()):
        text = (page.parent / file if file else page).read_text()
        headings = re.findall(r"^#+ (.+)$", text.lower(), re.MULTILINE)
        assert anchor in [re.sub(r"[^\w -]", "", each).replace(" ", "-") for each in headings]


def test_the_first_link_of_the_readme_is_what_the_product_exists_for() -> None:
    links = re.findall(r"\]\(([^)]+)\)", (ROOT / "README.md").read_text())
    assert links[0] == "docs/how-to/board-a-plane.md"


def test_every_page_for_contributors_is_in_their_index() -> None:
    linked = {ROOT / link for link in LINK.findall((ROOT / "CONTRIBUTING.md").read_text())}
    assert set(ROOT.glob("contributing/*.md")) - linked == set()
