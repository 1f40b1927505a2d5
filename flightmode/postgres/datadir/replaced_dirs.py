"""The replaced data directories beside the live one: their proofs, their sizes and their deletion."""

import hashlib
import json
import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Final

import structlog

from flightmode.model.postgres.old_data import CloneSource
from flightmode.model.postgres.replaced_dir import ReplacedDir
from flightmode.model.wal.lsn import Lsn
from flightmode.path_exists import path_exists
from flightmode.postgres.datadir.diverged_wal import expire_diverged_wal
from flightmode.postgres.datadir.old_data import measure_old_data
from flightmode.postgres.datadir.relocate_tablespaces import read_tablespace_dirs
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations, postmaster
from flightmode.process.drop_root_file_rights import limit_thread_to_user

_log = structlog.get_logger("postgres.copying")

_PROOF: Final = "flightmode.outdated"
_DELETING: Final = ".being-deleted"
_MOST: Final = 10
"""How many directories a node reports.  Its record is written every second."""


def record_clone_source(config: PostgresConfig, kept: Path, source: CloneSource) -> None:
    """Note that `source` had each commit of `kept`.  A directory without this note is never deleted."""
    try:
        fields = [_compute_fingerprint(kept), source.system_identifier, source.timeline, int(source.end), source.wall_s]
        durable_file_operations.write_durably(config, kept / _PROOF, json.dumps(fields))
    except OSError as failure:
        _log.warning("the old data will not be deleted", path=str(kept), why=str(failure))


def _compute_fingerprint(kept: Path) -> str:
    """It changes if a person renames the directory, or starts a server in it."""
    return f"{kept.name} {hashlib.sha256((kept / 'global' / 'pg_control').read_bytes()).hexdigest()}"


def _read_clone_source(kept: Path) -> CloneSource | None:
    try:
        fingerprint, system, timeline, end, wall_s = json.loads((kept / _PROOF).read_text())
        is_untouched = fingerprint == _compute_fingerprint(kept) and not kept.is_symlink()
        return CloneSource(system, int(timeline), Lsn(end), float(wall_s)) if is_untouched else None
    except OSError, ValueError, TypeError:
        return None


def _locate_summary(data_dir: Path) -> Path:
    """The steward writes this file for the agent, which has no time to walk through directories."""
    return data_dir.with_name(f"{data_dir.name}.replaced.json")


def list_replaced_dirs(data_dir: Path) -> list[Path]:
    names = durable_file_operations.list_replaced_data_dirs(data_dir)
    return [data_dir.with_name(each) for each in names if not each.endswith(durable_file_operations.NEXT)]


def describe_replaced_dirs(data_dir: Path) -> tuple[ReplacedDir, ...]:
    """Return the oldest directories, with what the steward has last found out about them."""
    try:
        rows = json.loads(_locate_summary(data_dir).read_text())
        known = {name: (int(size), None if at_s is None else float(at_s)) for name, size, at_s in rows}
    except OSError, ValueError, TypeError:
        known = {}
    paths = [each for each in list_replaced_dirs(data_dir) if each.name.isprintable()][:_MOST]
    return tuple(ReplacedDir(str(each), *known.get(each.name, (None, None))) for each in paths)


class ReplacedDirUpkeep:
    """Measures each directory once, and deletes those that have expired."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._sizes: dict[str, int] = {}

    def expire(self, find_expiry: Callable[[CloneSource], float | None], wall_s: float) -> None:
        """Go through all directories.  It blocks, and may be interrupted at any point.  Raises OSError."""
        config, rows = self._config, []
        for kept in list_replaced_dirs(config.data_dir):
            source = _read_clone_source(kept)
            at_s = None if source is None else find_expiry(source)
            is_due = kept.name.endswith(_DELETING) or (at_s is not None and at_s <= wall_s)
            try:
                if is_due and not postmaster.list_processes(kept):
                    self._delete(kept)
                else:
                    size = self._sizes.get(kept.name) or measure_old_data(replace(config, data_dir=kept))
                    rows.append((kept.name, size, at_s))
            except OSError as failure:
                _log.warning("old data can't be measured or deleted", path=str(kept), why=str(failure))
        self._sizes, summary = {name: size for name, size, _ in rows}, _locate_summary(config.data_dir)
        if rows:
            durable_file_operations.write_for_postgres(config, summary, json.dumps(rows))
        elif path_exists(summary):
            durable_file_operations.remove(summary)
        with limit_thread_to_user(config.uid, config.gid, reads_all=True):
            expire_diverged_wal(config.data_dir, wall_s)

    def _delete(self, kept: Path) -> None:
        """Rename it first, so that nobody takes a half for the whole.  A tablespace that others link to stays."""
        config, doomed = self._config, kept.with_name(kept.name.removesuffix(_DELETING) + _DELETING)
        # PostgreSQL's user can change the links.
        with limit_thread_to_user(config.uid, config.gid, reads_all=True):
            kept.rename(doomed)
            durable_file_operations.sync_directory(kept.parent)
            durable_file_operations.remove(durable_file_operations.unfinished_marker_path(doomed.with_suffix("")))
            others = (x for x in kept.parent.iterdir() if x != doomed and x.name.startswith(config.data_dir.name))
            if places := {each.resolve() for each in read_tablespace_dirs(doomed).values()}:
                places -= {place.resolve() for each in others for place in read_tablespace_dirs(each).values()}
            for each in [found for place in places for found in place.glob(f"PG_{config.pg_major}_*")]:
                shutil.rmtree(each)
            shutil.rmtree(doomed)
        _log.info("deleted old data, whose commits the primary and a standby have", path=str(kept))
