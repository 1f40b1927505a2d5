"""Finds the settings of flightmode.toml whose files 0.3.0 or ce759504 could not start with.  Pure."""

from flightmode.config import Config
from flightmode.model.hosts.release_order import OLDEST_VERSION, is_after_ce759504, is_older


def list_unknown_settings(config: Config, release: str) -> tuple[str, ...]:
    """Return a message for each setting that this release refuses.  The caller puts the host's name before it.

    A plan that installs a release writes flightmode.toml after it, so this matters only where a host keeps its release.
    """
    if is_older(release, OLDEST_VERSION) or is_after_ce759504(release):
        return ()
    image = config.app.image
    is_set = {
        "backup.required": "required" in config.backup.model_fields_set,
        "app.staging.shared_variables": "shared_variables" in config.app.staging.model_fields_set,
        "app.image.disposable_volumes": image is not None and "disposable_volumes" in image.model_fields_set,
        "[uploads]": "uploads" in config.model_fields_set,
        "relay for [cache]": config.cache.memory_mb is not None,
    }
    return tuple(f"runs a release that knows no {key}: run `flightmode upgrade` first" for key in is_set if is_set[key])
