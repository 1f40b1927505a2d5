"""Builds the Django site of `web_shop.py` with the code of docs/how-to/web-traffic.md."""

import re
import shlex
import shutil
from pathlib import Path

from chaos.knot import ZONE

PAGE = Path(__file__).parents[2] / "docs" / "how-to" / "web-traffic.md"
DOMAIN = f"shop.{ZONE}"
SCHEMA = (
    "CREATE TABLE orders (run uuid PRIMARY KEY, number bigint NOT NULL)",
    "CREATE INDEX ON orders (number)",
)

_BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def blocks(language: str, page: Path = PAGE) -> list[str]:
    """Return the page's code blocks in that language, with the tests' zone.  Commands have none."""
    ours = page.read_text().replace("example.org", ZONE)
    return [text for kind, text in _BLOCK.findall(ours) if kind == language]


def prose(page: Path = PAGE) -> str:
    """Return the page without its code blocks."""
    return _BLOCK.sub("", page.read_text())


def write_site(directory: Path) -> None:
    """Write the package `shop` into a directory."""
    package = directory / "shop"
    package.mkdir(parents=True, exist_ok=True)
    for name, text in zip(("settings.py", "urls.py"), blocks("python"), strict=True):
        (package / name).write_text(text)
    shutil.copy(Path(__file__).with_name("web_shop.py"), package / "wsgi.py")


def gunicorn(python: str, bind: str | None = None) -> list[str]:
    """Return the page's command that starts the site.  It runs in the site's directory."""
    (line,) = (each for each in blocks("") if each.startswith("gunicorn "))
    argv = [python, "-m", *shlex.split(line)]
    if bind is not None:
        argv[argv.index("--bind") + 1] = bind
    return argv
