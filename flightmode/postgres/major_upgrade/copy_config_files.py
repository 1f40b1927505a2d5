"""Gives the new directory the old one's configuration, and whatever else a user keeps there."""

import json
from dataclasses import asdict, replace
from pathlib import Path
from typing import Final

from flightmode.model.backups.stanza import UPGRADES, StanzaUpgrade
from flightmode.path_exists import path_exists
from flightmode.postgres import settings
from flightmode.postgres.settings import PostgresConfig, ReplicationSettings
from flightmode.postgres.system import durable_file_operations

_OF_THE_VERSION: Final = (
    *("PG_VERSION", "base", "global", "log", "lost+found", "current_logfiles", "postmaster.*"),
    *("*.signal", "backup_label*", "backup_manifest", "tablespace_map*", "flightmode.upgrade.*"),
)


def copy_config_and_user_files(old: PostgresConfig, new: PostgresConfig, upgraded: StanzaUpgrade) -> None:
    """Copy the files, and add this upgrade to the list.  `new` names the new directory."""
    for path in old.data_dir.iterdir():
        is_internal = path.name.startswith("pg_") and path.is_dir()
        if not is_internal and not any(map(path.match, _OF_THE_VERSION)):
            _copy_recursively(old, path, new.data_dir / path.name)
    conf = new.data_dir / settings.CONF
    if path_exists(conf):
        # The agent writes this file at each start, but keeps a primary's sync names.
        parameters = settings.parse_user_parameters(conf.read_text(), old.pg_major)
        final = replace(new, data_dir=old.data_dir, parameters=parameters)
        text = settings.render_conf(final, ReplicationSettings(None, ()), settings.SLOT_KEEP_LEAST_MB)
        durable_file_operations.write_durably(new, conf, text)
    listed = new.data_dir / UPGRADES
    before = json.loads(listed.read_text()) if path_exists(listed) else []
    durable_file_operations.write_durably(new, listed, json.dumps([*before, asdict(upgraded)], indent=1) + "\n")


def _copy_recursively(config: PostgresConfig, source: Path, target: Path) -> None:
    if source.is_symlink():
        target.unlink(missing_ok=True)
        target.symlink_to(source.readlink())
        return
    if source.is_dir():
        target.mkdir(0o700, exist_ok=True)
        for each in source.iterdir():
            _copy_recursively(config, each, target / each.name)
    elif path_exists(source) and source.is_file():
        durable_file_operations.copy(source, target)
    else:
        return
    durable_file_operations.chown_to_postgres(config, target)
