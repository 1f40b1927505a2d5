"""`flightmode explain`: finds pages in the runbook, which is installed with the program."""

import re
from importlib import import_module
from importlib.resources import files
from typing import Final

from flightmode.errors import RequestWrong, all_error_classes

INDEX: Final = "README"
_LINK: Final = re.compile(r"\[([^\]]+)\]\((\.\./)?([^)#]+)\.md(?:#[^)]*)?\)")
_MORE_ERRORS: Final = (
    "flightmode.agent.action_executor",
    "flightmode.agent.job_runner",
    "flightmode.agent.planned_stop",
    "flightmode.health.finding_codes",
)
"""Modules that define errors outside `flightmode.errors`, and must be imported to find them."""


def read_runbook_page(name: str) -> str:
    """Return a runbook page as Markdown, or else the description of the error with that code.

    Raises RequestWrong if there is neither.
    """
    pages = {each.name.removesuffix(".md"): each for each in (files("flightmode") / "runbook").iterdir()}
    found = {known.lower(): each for known, each in pages.items()}.get(name.lower())
    if found is not None:
        return found.read_text(encoding="utf-8")
    for module in _MORE_ERRORS:
        import_module(module)
    kind = next((each for each in all_error_classes() if each.code == name.upper()), None)
    if kind is None:
        names = ", ".join(sorted(pages.keys() - {INDEX}))
        raise RequestWrong(f"there is no page {name!r}; choose from: {names}", hint="flightmode explain")
    meaning = " ".join((kind.__doc__ or "").split())
    return f"# {kind.code}\n\n{meaning}\n\n**Look**\n\n```\n{kind.hint}\n```\n"


def expand_links(text: str) -> str:
    """Replace each link with its `explain` command or its path in docs/.
    Terminals hide link targets."""
    return _LINK.sub(_expand_link, text)


def _expand_link(link: re.Match[str]) -> str:
    label, elsewhere, target = link.groups()
    if label == target:
        return label
    return f"{label} ({f'docs/{target}.md' if elsewhere else f'`flightmode explain {target}`'})"
