"""`flightmode explain`: finds pages and error codes in the runbook, which is installed with the program.

A page covers one symptom.  Each of its codes has a section under a heading such as `## FM602`, which gives the
anchor `#fm602`.  The rest of the page is shared: it is shown with each of these codes.
"""

import re
from importlib.resources import files
from typing import Final

from flightmode.errors import RequestWrong, find_error_class

INDEX: Final = "README"
_CODE_SECTION: Final = re.compile(r"^## (FM\d+)\n.*?(?=^## |\Z)", re.MULTILINE | re.DOTALL)
_LINK: Final = re.compile(r"\[(?P<label>[^\]]+)\]\((?P<path>[^)#]+\.md)?(?:#(?P<anchor>[^)]+))?\)")


def read_runbook_page(name: str) -> str:
    """Return the Markdown that explains a runbook page, an error code or a table of settings.

    Raises RequestWrong if `name` is none of these.
    """
    pages = _read_pages()
    code = name.upper()
    for page_name, text in pages.items():
        if page_name.lower() == name.lower():
            return text
        if code in _CODE_SECTION.findall(text):
            return _drop_other_codes(text, code)
    if kind := find_error_class(code):
        meaning = " ".join((kind.__doc__ or "").split())
        return f"# {kind.code}\n\n{meaning}\n\n**Look**\n\n```\n{kind.hint}\n```\n"
    # Imported here, because the schema is slow to load.
    from flightmode.config.text.settings_reference import render_settings_topic

    if settings := render_settings_topic(name.strip("[]").lower()):
        return settings
    names = ", ".join(sorted({*pages, "settings"} - {INDEX}))
    raise RequestWrong(
        f"there is no page {name!r}; give a code such as FM602, or choose from: {names}", hint="flightmode explain"
    )


def expand_links(text: str) -> str:
    """Replace each link with its `explain` command or its path in docs/.  Terminals hide link targets."""
    return _LINK.sub(_expand_link, text)


def _read_pages() -> dict[str, str]:
    paths = (files("flightmode") / "runbook").iterdir()
    return {path.name.removesuffix(".md"): path.read_text(encoding="utf-8") for path in paths}


def _drop_other_codes(page: str, code: str) -> str:
    return _CODE_SECTION.sub(lambda section: section[0] if section[1] == code else "", page).rstrip() + "\n"


def _expand_link(link: re.Match[str]) -> str:
    label = link["label"]
    path = link["path"] or ""
    anchor = (link["anchor"] or "").upper()
    if path.startswith("../"):
        return f"{label} (docs/{path.removeprefix('../')})"
    topic = anchor if re.fullmatch(r"FM\d+", anchor) else path.removesuffix(".md")
    if not topic:
        # A heading of the text that is being shown.
        return label
    command = f"`flightmode explain {topic}`"
    return command if label == topic else f"{label} ({command})"
