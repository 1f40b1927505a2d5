"""Loads the hooks by which the optional parts add themselves to the core.

The core imports no part.  Each place that a part can extend defines a dataclass of hooks, and asks
for them here.  A part answers with `HOOKS` in its module `hooks/<place>.py`.
"""

from collections.abc import Container
from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING, ClassVar, Protocol

if TYPE_CHECKING:
    # `status` loads this module, and must not wait for the schema.
    from flightmode.config import Config


class Hooks(Protocol):
    """What a part supplies for one place of the core."""

    PLACE: ClassVar[str]


def load_hooks[H: Hooks](kind: type[H], config: Config) -> tuple[H, ...]:
    """Return the hooks of the parts that flightmode.toml uses.  No other part is imported."""
    parts = import_module("flightmode.parts").PARTS
    return _import_hooks(kind, [name for name, is_used in parts.items() if is_used(config)])


def load_all_hooks[H: Hooks](kind: type[H]) -> tuple[H, ...]:
    """Return the hooks of every part.  A host may still have a part that flightmode.toml has dropped."""
    return _import_hooks(kind, list(import_module("flightmode.parts").PARTS))


def load_table_hooks[H: Hooks](kind: type[H], tables: Container[str]) -> tuple[H, ...]:
    """Return the hooks of the parts that are named like these tables of flightmode.toml.  It needs no Config."""
    return _import_hooks(kind, [name for name in import_module("flightmode.parts").PARTS if name in tables])


def _import_hooks[H: Hooks](kind: type[H], parts: list[str]) -> tuple[H, ...]:
    packages = (f"flightmode.parts.{name}.hooks" for name in parts)
    modules = (f"{package}.{kind.PLACE}" for package in packages if find_spec(package))
    found = tuple(import_module(module).HOOKS for module in modules if find_spec(module))
    assert all(isinstance(hooks, kind) for hooks in found)
    return found
