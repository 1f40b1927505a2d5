"""Finds the settings of flightmode.toml that a host's older release refuses.  Pure."""

from flightmode.config import Config
from flightmode.config.derived_values import list_access_settings
from flightmode.parts.app.provision.plan import list_newer_settings
from flightmode.provision.host_facts import HostFacts


def list_unknown_settings(config: Config, facts: HostFacts, release: str) -> tuple[str, ...]:
    """List the settings that the host's release would refuse, if it keeps that release."""
    unfit: tuple[str, ...] = ()
    if config.entry.domains and facts.entry.release_predates and facts.release == release != "":
        unfit += ("runs a release that knows no [entry]: run `flightmode provision` instead",)
    if config.app.command and facts.app.flightmode_predates and facts.release == release != "":
        unfit += ("runs a release that knows no [app]: run `flightmode provision` instead",)
    if config.proxy.has_replay_key() and facts.predates_replay and facts.release == release:
        unfit += ("runs a release that knows no proxy.replay: run `flightmode upgrade` instead",)
    names_extensions = "extensions" in config.postgres.model_fields_set
    if names_extensions and facts.predates_extensions and facts.release == release:
        unfit += ("runs a release that knows no postgres.extensions: run `flightmode upgrade`",)
    guards = list_access_settings(config)
    if guards and facts.predates_access and facts.release == release:
        unfit += (f"runs a release that knows no {', '.join(guards)}: run `flightmode upgrade`",)
    newer = list_newer_settings(config)
    if newer and facts.app.predates_staging_site and facts.release == release != "":
        unfit += (f"runs a release that knows no {', '.join(newer)}: run `flightmode upgrade`",)
    return unfit
