"""The optional parts.  contributing/changes.md says how one adds itself to the core."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    # `status` loads this module, and must not wait for the schema.
    from flightmode.config import Config

PARTS: Final[Mapping[str, Callable[[Config], bool]]] = {
    "entry": lambda config: bool(config.entry.domains),
    "app": lambda config: bool(config.app.command),
    "jobs": lambda config: bool(config.jobs or config.app.run_once),
    "cache": lambda config: config.cache.memory_mb is not None,
    # A command can ask for these at any time, so every cluster has them.
    "staging": lambda _: True,
    "drills": lambda _: True,
    "history": lambda _: True,
    "queries": lambda _: True,
    "dashboard": lambda _: True,
}
"""Each part that has hooks, and whether flightmode.toml uses it.  The core calls their hooks in this order."""
