"""Reads the keys of [app] that CI needs to pack a release."""

from pathlib import Path
from typing import Any, Final

from flightmode.config import Config
from flightmode.errors import AgentUnavailable
from flightmode.machine.processes import TOML

_KEYS: Final = frozenset(("build", "migrate", "database", "frontend", "python_packages", "command", "image"))


def read_packing_settings(config: Config, path: Path = TOML) -> dict[str, Any]:
    """Read them from the file, because `provision` restarts no agent for them.  Raises AgentUnavailable."""
    import tomllib

    try:
        app = tomllib.loads(path.read_text()).get("app", {})
    except FileNotFoundError:
        # `provision` has not set up this machine.
        app = config.app.model_dump(mode="json", include=set(_KEYS), exclude_defaults=True)
    except (OSError, ValueError) as failure:
        raise AgentUnavailable(f"{path} can't be read: {failure}") from None
    return {key: value for key, value in app.items() if key in _KEYS}
