"""Checks whether an existing data directory can be adopted, and which settings come with it.

Nothing is changed here.  A running server can be inspected in advance, without downtime.  For the
adoption itself it must be stopped cleanly.  Each reason to refuse is a function.
"""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.errors import DataUnreadable, NotAdoptable
from flightmode.model.postgres.major_upgrade import NEWEST_MAJOR
from flightmode.model.postgres.postgres_state import DataDirectory
from flightmode.model.postgres.reserved_parameters import RESERVED_PARAMETERS
from flightmode.path_exists import path_exists
from flightmode.postgres.adopt import client_lockout_warnings
from flightmode.postgres.adopt.old_config import (
    OldServerConfig,
    find_debian_conf,
    find_outside_includes,
    parse_hba_rules,
    read_old_config,
)
from flightmode.postgres.datadir import controldata
from flightmode.postgres.datadir.offline_state import read_major_version
from flightmode.postgres.settings import SIGNAL
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.system.durable_file_operations import unfinished_marker_path
from flightmode.postgres.system.run_program import run_as_current_user
from flightmode.shell_template import sh

_MAJORS: Final = range(14, NEWEST_MAJOR + 1)
_GAINS_RIGHTS: Final = re.compile(r"(?<![\w.-])(?:sudo|doas|pkexec)(?=\s)")
_REMOTE_COMMAND: Final = re.compile(r"""(?<![\w.-])(?:ssh|rsync)\s(?:"[^"]*"|'[^']*'|[^;&|"'])*""")
"""One of these programs with its arguments.  A `sudo` among them runs on the other machine, where it still works."""


@dataclass(frozen=True, slots=True)
class AdoptableServer:
    """A server that can be taken over as it is."""

    data_dir: Path
    data: DataDirectory
    running: bool
    """Whether its server is running.  If so, it is not yet known whether it will stop cleanly."""
    brings: OldServerConfig
    hba: tuple[dict[str, str], ...]
    """Its access rules, in the form of [[postgres.hba]]."""
    notes: tuple[str, ...]
    """Notes and instructions for the operator."""


@dataclass(frozen=True, slots=True)
class _AdoptionFacts:
    """The input of the checks that may refuse an adoption."""

    data_dir: Path
    data: DataDirectory


def inspect_for_adoption(
    data_dir: Path, *, bin_dir: Path | None = None, config_file: Path | None = None, may_run: bool = False
) -> AdoptableServer:
    """Inspect a data directory.  Raises NotAdoptable, DataUnreadable, PostgresCommandFailed."""
    pid = _read_server_pid(data_dir)
    if pid is not None and not may_run:
        text = f"{data_dir}: its server seems to be running (process {pid}); stop it first"
        raise NotAdoptable(text, hint="systemctl stop postgresql")
    major = read_major_version(data_dir)
    if major not in _MAJORS:
        text = f"{data_dir} is from PostgreSQL {major}; Flightmode runs {_MAJORS[0]} to {_MAJORS[-1]}"
        raise NotAdoptable(text, hint="pg_upgrade --help")
    programs = bin_dir or Path(f"/usr/lib/postgresql/{major}/bin")
    text = run_as_current_user([str(programs / "pg_controldata"), str(data_dir)])
    signal = path_exists(data_dir / SIGNAL) or path_exists(data_dir / "recovery.signal")
    data = controldata.parse(text, pg_major=major, standby_signal=signal, unfinished=None)
    reasons = _REASONS if pid is None else _REASONS_OF_RUNNING
    refusals = [each for reason in reasons for each in reason(_AdoptionFacts(data_dir, data))]
    if refusals:
        # Report all reasons at once.  The hint is for the first.
        text = "; ".join(refusal for refusal, _ in refusals)
        raise NotAdoptable(f"{data_dir}: {text}", hint=refusals[0][1])
    conf = config_file or find_debian_conf(data_dir, programs, major)
    brings = read_old_config(programs, data_dir, conf)
    _refuse_privileged_archiving(data_dir, brings.archive_command)
    hba_file = (data_dir if conf is None else conf.parent) / "pg_hba.conf"
    rules, left_out = parse_hba_rules(hba_file.read_text() if path_exists(hba_file) else "")
    told = [*_list_operator_notes(data_dir, text, brings, left_out), *_list_client_warnings(programs, data_dir, pid)]
    return AdoptableServer(data_dir, data, pid is not None, brings, rules, tuple(told))


def _list_client_warnings(programs: Path, data_dir: Path, pid: int | None) -> Iterator[str]:
    known = None if pid is None else client_lockout_warnings.query_client_facts(programs, data_dir)
    if known is None:
        yield "it must have a superuser named postgres"
    else:
        yield from client_lockout_warnings.list_lockout_warnings(known)


# ------------------------------------------------------------------------- reasons to refuse


def _read_server_pid(data_dir: Path) -> int | None:
    """The pid of its server, if it seems to run."""
    try:
        pid = int((data_dir / "postmaster.pid").read_text().split()[0])
    except FileNotFoundError:
        return None
    except OSError, ValueError, IndexError:
        raise DataUnreadable(f"{data_dir}/postmaster.pid can't be read") from None
    return pid if path_exists(Path(f"/proc/{pid}")) else None


Reason = Callable[[_AdoptionFacts], Iterator[tuple[str, str]]]


def _refuse_standby(found: _AdoptionFacts) -> Iterator[tuple[str, str]]:
    if found.data.standby_signal:
        text = "it is a standby, or an unfinished restore; adopt its primary"
        yield text, "flightmode init --help"


def _refuse_unclean_shutdown(found: _AdoptionFacts) -> Iterator[tuple[str, str]]:
    if found.data.control_state != "shut down":
        text = f"it was not stopped cleanly ({found.data.control_state!r}): start and stop it once"
        yield text, "systemctl restart postgresql"


def _refuse_unfinished_data(found: _AdoptionFacts) -> Iterator[tuple[str, str]]:
    marker = unfinished_marker_path(found.data_dir)
    if path_exists(marker):
        yield (f"it has an unfinished {marker.read_text().strip()}", sh(t"cat {marker}"))


def _refuse_root_owner(found: _AdoptionFacts) -> Iterator[tuple[str, str]]:
    if found.data_dir.stat().st_uid == 0:
        text = "it belongs to root, and PostgreSQL never runs as root"
        yield text, sh(t"chown -R postgres:postgres {found.data_dir}")


def _refuse_open_permissions(found: _AdoptionFacts) -> Iterator[tuple[str, str]]:
    if found.data_dir.stat().st_mode & 0o077:
        yield "users other than its owner have access", sh(t"chmod 700 {found.data_dir}")


def _refuse_mounts_and_links(found: _AdoptionFacts) -> Iterator[tuple[str, str]]:
    """Refuse mount points, links and tablespaces.

    A clone beside the directory would share them with it (I10), or could not replace it.
    """
    fixed = durable_file_operations.find_rename_obstacle(found.data_dir)
    if fixed is not None:
        yield f"it {fixed}", sh(t"findmnt -T {found.data_dir}")
    spaces = found.data_dir / "pg_tblspc"
    if path_exists(spaces) and any(spaces.iterdir()):
        yield ("it has tablespaces, which a copy beside it would share", sh(t"ls -l {spaces}"))
    wal = found.data_dir / "pg_wal"
    if wal.is_symlink():
        text = f"its pg_wal is a link to {wal.readlink()}, which a copy beside it would share"
        yield text, sh(t"mv {wal.readlink()} {found.data_dir}")


def _refuse_outside_includes(found: _AdoptionFacts) -> Iterator[tuple[str, str]]:
    for line in find_outside_includes(found.data_dir):
        text = f"its postgresql.conf has `{line}`: a copy of the directory would lack that file"
        yield text, sh(t"sensible-editor {found.data_dir / 'postgresql.conf'}")


def _refuse_reserved_settings(found: _AdoptionFacts) -> Iterator[tuple[str, str]]:
    """Refuse reserved settings that ALTER SYSTEM has set, because they would override ours."""
    path = found.data_dir / "postgresql.auto.conf"
    lines = path.read_text().splitlines() if path_exists(path) else []
    names = {line.partition("=")[0].strip().lower() for line in lines if "=" in line}
    # We clear the replication settings at each start anyway.
    names -= {"primary_conninfo", "primary_slot_name", "synchronous_standby_names"}
    for name in sorted(names & RESERVED_PARAMETERS):
        yield f"ALTER SYSTEM has set {name}", f'psql --command="ALTER SYSTEM RESET {name}"'


def list_privileged_programs(shell_command: str) -> list[str]:
    """Name the programs, such as sudo, with which a command gains rights on this machine."""
    return sorted(set(_GAINS_RIGHTS.findall(_REMOTE_COMMAND.sub("", shell_command))))


def _refuse_privileged_archiving(data_dir: Path, archive_command: str) -> None:
    """`restore_command` and its relatives need no check: Flightmode overrides them."""
    if programs := list_privileged_programs(archive_command):
        raise NotAdoptable(
            f"{data_dir}: its archive_command uses {', '.join(programs)}, but under Flightmode PostgreSQL's child "
            "processes can't gain privileges. Archiving would stop, and WAL would fill the disk. Give the user "
            "postgres the permissions that the command needs, and change the command",
            hint="flightmode init --help",
        )


_REASONS_OF_RUNNING: Final[tuple[Reason, ...]] = (
    _refuse_standby,
    _refuse_unfinished_data,
    _refuse_root_owner,
    _refuse_open_permissions,
    _refuse_mounts_and_links,
    _refuse_outside_includes,
    _refuse_reserved_settings,
)
_REASONS: Final[tuple[Reason, ...]] = (_refuse_unclean_shutdown, *_REASONS_OF_RUNNING)


# ------------------------------------------------------------------------- what a person is told


def _list_operator_notes(
    data_dir: Path, control: str, brings: OldServerConfig, left_out: tuple[str, ...]
) -> Iterator[str]:
    yield (
        "its old service must never start it again: `flightmode provision` "
        "ensures that; by hand: systemctl disable --now postgresql && systemctl mask postgresql"
    )
    yield f"a copy of the old directory needs room beside it, in {data_dir.absolute().parent}"
    if not _has_checksums(control):
        yield "it has no data checksums: disk corruption can go unnoticed (pg_checksums --enable)"
    libraries = brings.parameters.get("shared_preload_libraries")
    if libraries:
        yield f"postgres.extensions must bring its preloaded libraries to every node: {libraries}"
    for line in left_out:
        yield f"carry over this line of its pg_hba.conf by hand: {line}"
    jobs = client_lockout_warnings.find_postgres_cron_jobs() if any(line.endswith("trust") for line in left_out) else []
    if jobs:
        yield f"without `trust`, check that these jobs can still log in: {', '.join(jobs)}"
    for name in brings.left:
        yield f"{name} names a file on this machine, so it is not carried over"
    if brings.clients_ca:
        yield "its client certificates stay valid: their certificate authority is carried over"


def _has_checksums(control: str) -> bool:
    lines = (line.partition(":") for line in control.splitlines())
    return any(n == "Data page checksum version" and v.strip() != "0" for n, _, v in lines)
