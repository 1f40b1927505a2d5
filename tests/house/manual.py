"""Builds the manual's site with Zensical, into .flightmode/manual/site.  `./dev docs` runs it.

The pages are written for a git host, so the generator gets adapted copies.  docs/README.md is the
only list of pages: the navigation is made from it.  A dead link, a dead anchor or a page that the
navigation lacks fails the build.
"""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator, Mapping
from pathlib import Path

import tomlkit
from markdown_it import MarkdownIt

from tests.house.reference import site_pages

ROOT = Path(__file__).parents[2]
LINK = re.compile(r"\[((?:[^\[\]]|\[[^\[\]]*\])*)\]\((?!https?:|mailto:|#)([^)#\s]+)(#[^)\s]+)?\)")
LISTED = re.compile(r"^- " + LINK.pattern, re.MULTILINE)
PYTHON_MARKDOWN_INDENT = 4
NOT_IN_THE_SITE = ("README.md", "ARCHITECTURE.md", "CONTRIBUTING.md")

Navigation = list["str | dict[str, str | Navigation]"]


class BrokenManual(Exception):
    """A page has a dead link, or no place in the navigation."""


def locate_files(root: Path) -> dict[Path, str]:
    """Map each page and picture to its path in the site.  The README and contributors' pages stay out."""
    docs = root / "docs"
    inside = [*docs.rglob("*.md"), *docs.glob("images/*")]
    beside = [page for page in root.glob("*.md") if page.name not in NOT_IN_THE_SITE]
    return {file: str(file.relative_to(docs)) for file in inside} | {
        page: f"project/{page.name.lower()}" for page in beside
    }


def resolve_link(page: Path, link: str) -> Path:
    """Return the file or folder that a link names.  A folder with a README means that page."""
    target = Path(os.path.normpath(page.parent / link))
    if not target.exists():
        raise BrokenManual(f"{page} links to {link}, which does not exist")
    return target / "README.md" if (target / "README.md").exists() else target


def list_folder(index: Path) -> list[Path]:
    """Return a folder's README, and then the pages of that folder in the order of its links."""
    linked = (resolve_link(index, link) for _, link, _ in LINK.findall(index.read_text()))
    return list(dict.fromkeys([index, *(page for page in linked if page.parent == index.parent)]))


def build_navigation(root: Path) -> Navigation:
    """Make a section of each heading of docs/README.md, with the links that begin a list item."""
    index, places = root / "docs" / "README.md", locate_files(root)
    navigation: Navigation = [{"All pages": places[index]}]
    placed = {index}
    for section in index.read_text().split("\n## ")[1:]:
        items: Navigation = []
        for label, link, _ in LISTED.findall(section):
            page = resolve_link(index, link)
            if page.name == "README.md":
                pages = list_folder(page)
                items.append({label: [places[each] for each in pages]})
                placed.update(pages)
            else:
                items.append({label: places[page]})
                placed.add(page)
        navigation.append({section.partition("\n")[0]: items})
    if missing := sorted(str(file) for file in places.keys() - placed if file.suffix == ".md"):
        raise BrokenManual(f"list in docs/README.md, or in their folder's: {', '.join(missing)}")
    return navigation


def rewrite_links(page: Path, root: Path, places: Mapping[Path, str]) -> str:
    """Return the page with links that work in the site.  A file outside it is shown as a path."""

    def rewrite(link: re.Match[str]) -> str:
        label, target = link[1], resolve_link(page, link[2])
        if target in places:
            path = os.path.relpath(places[target], Path(places[page]).parent)
            return f"[{label}]({path}{link[3] or ''})"
        path = os.path.relpath(page.parent / link[2], root)
        return f"`{path}`" if label.strip("`/") == path else f"{label} (`{path}`)"

    return LINK.sub(rewrite, page.read_text())


def indent_lists(text: str) -> str:
    """Write CommonMark's lists as Python-Markdown needs them.

    It wants four spaces before the further lines of an item, and a blank line before a list and
    after an item of several paragraphs.
    """
    lines = text.split("\n")
    shifts, starts = [0] * len(lines), set[int]()
    for token in MarkdownIt().parse(text):
        first, end = token.map or (0, 0)
        if token.type == "list_item_open":
            for number in range(first + 1, end):
                shifts[number] += PYTHON_MARKDOWN_INDENT - len(f"{token.info}{token.markup} ")
            if "" in lines[first:end]:
                starts.add(end)
        elif token.type.endswith("_list_open") and token.level == 0:
            starts.add(first)

    def shift_lines() -> Iterator[str]:
        for number, line in enumerate(lines):
            if number in starts and lines[number - 1]:
                yield ""
            yield line and " " * shifts[number] + line

    return "\n".join(shift_lines())


def unescape_pipes(text: str) -> str:
    """Remove the backslash that a git host needs before a pipe in a table's code."""

    def unescape(row: re.Match[str]) -> str:
        return re.sub(r"`[^`]+`", lambda code: code[0].replace(r"\|", "|"), row[0])

    return re.sub(r"(?m)^ *\|.*", unescape, text)


def build_site(root: Path, room: Path, generated: Mapping[str, str] | None = None) -> Path:
    """Empty `room`, build the site in it, and return the site's folder.

    `generated` has the pages that are no files of the repository, by their path in the site.
    """
    settings = tomllib.loads((root / "docs" / "zensical.toml").read_text())
    settings["project"]["nav"] = build_navigation(root)
    if room.exists():
        shutil.rmtree(room)
    places = locate_files(root)
    for file, place in places.items():
        copy = room / "docs" / place
        copy.parent.mkdir(parents=True, exist_ok=True)
        if file.suffix == ".md":
            copy.write_text(unescape_pipes(indent_lists(rewrite_links(file, root, places))))
        else:
            shutil.copyfile(file, copy)
    if generated:
        settings["project"]["nav"].append({"Full reference": list(generated)})
        for place, text in generated.items():
            (room / "docs" / place).write_text(indent_lists(text))
    (room / "zensical.toml").write_text(tomlkit.dumps(settings))
    argv = [sys.executable, "-m", "zensical", "build", "--strict"]
    if subprocess.run(argv, cwd=room, check=False).returncode != 0:
        raise BrokenManual("Zensical has refused the pages. Its lines are those of the copies")
    return room / "site"


if __name__ == "__main__":
    try:
        print(f"The site is in {build_site(ROOT, ROOT / '.flightmode' / 'manual', site_pages())}")
    except BrokenManual as error:
        sys.exit(str(error))
