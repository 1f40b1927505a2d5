"""Selects the changes on which the owner of a cluster must act in an upgrade.

A note is left out only if the releases or flightmode.toml rule it out.
"""

import tomllib
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from importlib import resources
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.cache_eviction import is_cache_database_shared
from flightmode.model.cluster.member import NodeKind
from flightmode.model.hosts.release_order import is_older


@dataclass(frozen=True, slots=True)
class UpgradeNote:
    """A row of "Before you upgrade" in the changelog."""

    version: str
    """The note is for releases before this one."""
    if_you_have: str
    change: str
    action: str
    only_with: str = ""
    """A key of `CONDITIONS`.  Empty if flightmode.toml can't tell."""


def _has_witness(config: Config) -> bool:
    return any(node.kind is NodeKind.WITNESS for node in config.nodes.values())


def _stops_evicting(config: Config) -> bool:
    return config.cache.memory_mb is not None and config.cache.eviction is None and is_cache_database_shared(config)


CONDITIONS: Final[Mapping[str, Callable[[Config], bool]]] = {
    "": lambda _: True,
    "app": lambda config: bool(config.app.command),
    "backups": lambda config: config.backup.kind is not None,
    "cache": lambda config: config.cache.memory_mb is not None,
    "dreamhost": lambda config: config.entry.dns.provider.lower() == "dreamhost",
    "entry": lambda config: bool(config.entry.domains),
    "image": lambda config: config.app.image is not None,
    "no_backups": lambda config: config.backup.kind is None and config.backup.required,
    "no_first_aid_key": lambda config: "first_aid" not in config.alerts.model_fields_set,
    "no_overload_protection_key": lambda config: (
        bool(config.entry.domains) and "overload_protection" not in config.entry.model_fields_set
    ),
    "no_public_status_key": lambda config: "public_status" not in config.api.model_fields_set,
    "no_rollback_key": lambda config: (
        bool(config.app.command and config.entry.domains) and "rollback" not in config.alerts.model_fields_set
    ),
    "no_token_key": lambda config: "token" not in config.api.model_fields_set,
    "no_tune_key": lambda config: "tune" not in config.postgres.model_fields_set,
    "no_wait_in_solo_key": lambda config: (
        _has_witness(config) and "wait_in_solo" not in config.witness.model_fields_set
    ),
    "secrets_file": lambda config: bool(config.app.secrets_file or config.app.staging.secrets_file),
    "shared_cache_database": _stops_evicting,
    "staging_site": lambda config: bool(config.app.staging.domain),
    "workers": lambda config: bool(config.app.workers),
}


def load_notes() -> list[UpgradeNote]:
    """Return all notes, in the changelog's order."""
    text = resources.files("flightmode.operations").joinpath("upgrade_notes.toml").read_text(encoding="utf-8")
    return [UpgradeNote(version, **row) for version, rows in tomllib.loads(text).items() for row in rows]


def select_notes(config: Config, releases: Collection[str]) -> list[UpgradeNote]:
    """Return the notes that may apply when a cluster leaves these releases."""
    due = (note for note in load_notes() if any(is_older(release, note.version) for release in releases))
    return [note for note in due if CONDITIONS[note.only_with](config)]
