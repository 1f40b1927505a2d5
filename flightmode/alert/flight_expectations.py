"""Reads from flightmode.toml what the rules of health expect."""

from flightmode.config import Config
from flightmode.health.preflight_facts import FlightExpectations
from flightmode.health.reported_facts import BackupPace


def read_expectations(config: Config, *, has_heartbeat: bool) -> FlightExpectations:
    backup = config.backup
    return FlightExpectations(
        {key: each.name or key for key, each in config.people.items()},
        tuple(config.dependencies),
        deputies=[key for key, each in config.people.items() if each.deputy],
        websites=tuple(config.websites),
        has_heartbeat=has_heartbeat,
        has_entry=bool(config.entry.domains),
        has_second_storage=backup.second is not None,
        pace=BackupPace(backup.archive_every_s, backup.every_hours, backup.rehearse_every_days)
        if backup.kind
        else None,
    )
