"""Sets up apt to download packages of any Debian, with its state in one directory instead of the system's."""

from collections.abc import Iterable
from pathlib import Path


def write_sources(apt: Path, sources: Iterable[tuple[str, str]]) -> None:
    """Create the state directory `apt` for these pairs of a mirror's URL and a suite."""
    (apt / "lists/partial").mkdir(parents=True)
    (apt / "sources.list").write_text("".join(f"deb {url} {suite} main\n" for url, suite in sources))


def apt_options(apt: Path) -> list[str]:
    """Return the options with which apt-get uses that directory."""
    sources = [f"-oDir::Etc::SourceList={apt}/sources.list", "-oDir::Etc::SourceParts=-"]
    return [*sources, f"-oDir::State::Lists={apt}/lists", f"-oDir::Cache={apt}"]


def prepare_empty_system(apt: Path) -> list[str]:
    """Return options with which apt-get sees no installed package, and so downloads every dependency to `archives/`."""
    (apt / "archives/partial").mkdir(parents=True, exist_ok=True)
    (apt / "status").touch()
    return [*apt_options(apt), f"-oDir::State::status={apt}/status", "-oDir::Cache::archives=archives"]
