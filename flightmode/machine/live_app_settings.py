"""Follows the few settings of [app] that services take from this machine's flightmode.toml while they run.

`provision` restarts no agent for them (`provision/checks/edits_without_restart.py`).  So a new one must
still restart the agent of a release that does not follow it.
"""

from dataclasses import dataclass
from pathlib import Path

import structlog

from flightmode.config import Config
from flightmode.machine.processes import TOML
from flightmode.model.app.app_paths import START_S

_log = structlog.get_logger("settings")


@dataclass(frozen=True, slots=True)
class LiveAppSettings:
    """The keys of [app] with these names.  Of a table, only its keys."""

    workers: tuple[str, ...]
    static: tuple[str, ...]
    start_s: float
    run_once: tuple[str, ...]
    health_path: str | None
    check_path: str | None


class AppSettingsFollower:
    """Reads the file again when it has changed.  Without a usable file, the last settings stay."""

    def __init__(self, config: Config, path: Path = TOML) -> None:
        self._path, app = path, config.app
        self._settings = LiveAppSettings(
            tuple(app.workers), tuple(app.static), app.start_s, app.run_once, app.health_path, app.check_path
        )
        self._version: tuple[int, int] | None = None

    def read_settings(self) -> LiveAppSettings:
        """Return the present settings."""
        try:
            found = self._path.stat()
            # Such an edit keeps the time of modification.
            version = (found.st_ino, found.st_ctime_ns)
            if version != self._version:
                content, self._version = self._path.read_bytes(), version
                self._settings = _parse_settings(content)
        except FileNotFoundError:
            self._version = None  # `provision` has not set up this machine.
        except (OSError, ValueError, TypeError, AttributeError) as failure:
            _log.warning("flightmode.toml can't be read: keeping the last [app]", why=str(failure))
        return self._settings


def _parse_settings(content: bytes) -> LiveAppSettings:
    # Only a cluster with an application pays for the parser's memory.
    import tomllib

    app = tomllib.loads(content.decode()).get("app", {})
    workers, static = tuple(app.get("workers", ())), tuple(app.get("static", ()))
    start_s, run_once = float(app.get("start_s", START_S)), tuple(app.get("run_once", ()))
    return LiveAppSettings(workers, static, start_s, run_once, app.get("health_path"), app.get("check_path"))
