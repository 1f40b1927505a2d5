"""Finds the settings of flightmode.toml that a host's older release refuses.  Pure."""

from flightmode.config import Config
from flightmode.config.derived.derived_values import list_access_settings
from flightmode.model.web.entry import is_wildcard
from flightmode.provision.facts.host_facts import HostFacts

_OLDER_KEYS = {"command", "health_path", "workers", "packages", "secrets_file", "database"}
_OLDER_KEYS |= {"build", "migrate", "lock_timeout_s", "start_s", "stop_s"}
"""The keys of [app] that a release without [app.staging] knows."""


def _list_newer_settings(config: Config) -> list[str]:
    """Return what a release without [app.staging] refuses, also if it has its default value.

    With such a file, that release's agent would not start again.
    """
    keys = [f"app.{each}" for each in sorted(config.app.model_fields_set - _OLDER_KEYS)]
    pools = (config.proxy, *config.proxy.databases.values(), *config.proxy.users.values())
    if any(each.model_dump(exclude_unset=True).get("replay") == "strict" for each in pools):
        keys.append('proxy.replay = "strict"')
    has_wildcard = any(is_wildcard(each.strip()) for each in config.entry.domains)
    return [*keys, "wildcard in entry.domains"] if has_wildcard else keys


def _list_unknown_proxy_keys(config: Config, facts: HostFacts) -> list[str]:
    keys = ["proxy.replay"] if config.proxy.has_replay_key() and facts.predates_replay else []
    if "server_library" in config.proxy.model_fields_set and facts.predates_server_library:
        keys.append("proxy.server_library")
    return keys


def list_unknown_settings(config: Config, facts: HostFacts, release: str) -> tuple[str, ...]:
    """List the settings that the host's release would refuse, if it keeps that release."""
    unfit: tuple[str, ...] = ()
    if config.entry.domains and facts.entry.release_predates and facts.release == release != "":
        unfit += ("runs a release that knows no [entry]: run `flightmode provision` instead",)
    if config.app.command and facts.app.flightmode_predates and facts.release == release != "":
        unfit += ("runs a release that knows no [app]: run `flightmode provision` instead",)
    if (of_proxy := _list_unknown_proxy_keys(config, facts)) and facts.release == release:
        unfit += (f"runs a release that knows no {', '.join(of_proxy)}: run `flightmode upgrade` instead",)
    names_extensions = "extensions" in config.postgres.model_fields_set
    if names_extensions and facts.predates_extensions and facts.release == release:
        unfit += ("runs a release that knows no postgres.extensions: run `flightmode upgrade`",)
    if "tune" in config.postgres.model_fields_set and facts.predates_tune and facts.release == release:
        unfit += ("runs a release that knows no postgres.tune: run `flightmode upgrade` first",)
    if config.backup.second is not None and facts.predates_wal and facts.release == release:
        unfit += ("runs a release that knows no [backup.second]: run `flightmode upgrade` first",)
    guards = list_access_settings(config)
    if guards and facts.predates_access and facts.release == release:
        unfit += (f"runs a release that knows no {', '.join(guards)}: run `flightmode upgrade`",)
    of_wal = ["[witness]"] if "witness" in config.model_fields_set else []
    of_wal += [f"nodes.{name}.wal_port" for name, node in config.nodes.items() if "wal_port" in node.model_fields_set]
    if of_wal and facts.predates_wal and facts.release == release:
        unfit += (f"runs a release that knows no {', '.join(of_wal)}: run `flightmode upgrade`",)
    newer = _list_newer_settings(config)
    if newer and facts.app.predates_staging_site and facts.release == release != "":
        unfit += (f"runs a release that knows no {', '.join(newer)}: run `flightmode upgrade`",)
    return unfit
