"""One address for the whole site: a floating address that has one holder, or an anycast address."""

from dataclasses import dataclass
from typing import Final

SECRET: Final = "floating"
"""The secret that the hook gets on its standard input."""
OWN_HOOK: Final = "floating-hook"
"""The user's own hook.  It is beside flightmode.toml, or beside an entry's settings.json."""
CLOUDS: Final = ("hetzner", "digitalocean")
"""The recipes that need a token."""


@dataclass(frozen=True, slots=True)
class FloatingSettings:
    """[entry.floating] of flightmode.toml.  `config/entry.py` has the keys."""

    address: str
    hook: str
    is_anycast: bool = False
    after_s: float = 5.0
    within_s: float = 30.0
    api_url: str | None = None


@dataclass(frozen=True, slots=True)
class FloatingAddressMove:
    """A move of the address that the hook has confirmed."""

    wall_s: float
    node: str
    machine: str
    why: str


@dataclass(frozen=True, slots=True)
class FloatingRecord:
    """What the duty `floating` wants, and what the hook has seen."""

    address: str = ""
    node: str = ""
    wanted: str = ""
    """The machine that should hold the address.  It is recorded before the hook is called."""
    why: str = ""
    wanted_wall_s: float = 0.0
    holder: str = ""
    """`wanted`, once the hook has seen the address there.  Empty: the holder is unknown."""
    seen_wall_s: float = 0.0
    """When the hook last succeeded."""
    problem: str = ""
    """Why the last call failed."""
    problem_wall_s: float = 0.0
    """Since when calls fail."""
    moves: tuple[FloatingAddressMove, ...] = ()
    """The latest ones, oldest first."""
