"""The steps that a disaster drill adds to those of `provision`, and those that remove it.  Pure.

The storage's key exists on one spare, in memory, and only while the restore runs.  The copy itself
has no [backup], so it can't write to the storage after a reboot or a failover either.
"""

import io
import os
import shlex
import tarfile
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from flightmode.backups.pgbackrest.ancestry import ANCESTRY_FILE
from flightmode.backups.pgbackrest.settings import PROGRAM
from flightmode.config import Config, locations_of
from flightmode.config.backup import Backup, BackupStorageKind
from flightmode.config.derived.derived_values import bootstrap_node_name
from flightmode.errors.base import ErrorCase
from flightmode.model.cluster.member import NodeKind
from flightmode.model.hosts.config_referenced_file import NamedFile
from flightmode.model.hosts.durable_shell import render_durable_write, render_flush
from flightmode.model.node_users import NODE_GROUP
from flightmode.parts.drills.disaster.copy_config import SECOND_STORAGE_CA, SILENCED, STORAGE_CA, render_restore_toml
from flightmode.parts.drills.disaster.spare_checks import MARK
from flightmode.postgres.settings import quote_conf_value
from flightmode.program_files import render_program
from flightmode.provision.commands.symlink_safe_commands import render_as_user, render_in_data_parent
from flightmode.provision.desired.desired_state import ETC, FENCE, STATE, UNITS, DesiredHost
from flightmode.provision.desired.referenced_files_plan import locate_on_host
from flightmode.provision.packages.install_postgres_packages import (
    RequiredPackages,
    install_step,
    min_pgbackrest_version,
)
from flightmode.provision.plan_cluster_from_backup import BackupStartPoint, insert_before_first_start, restore_step
from flightmode.provision.step import HostPlan, ProvisionStep
from flightmode.provision.uninstall import KEPT, plan_uninstall, stop_units_command
from flightmode.shell_template import sh

RESTORE: Final = "restore production's backups, and delete the storage's key"
"""The title of the step that prints when it began, in Unix time, and then the ancestry file.

Between them is a line if the second storage has served.
"""
ROOM: Final = Path("/run/flightmode-drill")
TABLE: Final = "inet flightmode_drill"

_RULES: Final = f"{ETC}/drill.nft"
_UNIT: Final = "flightmode-drill-restore.service"
_UNIT_FILE: Final = f"/run/systemd/system/{_UNIT}"
_LOG: Final = f"{ROOM}.log"
_DROP_IN: Final = f"[Service]\nExecStartPre=+/usr/sbin/nft -f {_RULES}\n"

# systemd closes the firewall and deletes the key, also if the operator's command is gone by then.
_RESTORE_UNIT: Final = f"""[Unit]
Description=Flightmode: the restore of a disaster drill

[Service]
Type=oneshot
RuntimeDirectory={ROOM.name}
ExecStartPre=/usr/sbin/nft -f {ROOM}/rules.nft
ExecStart=/bin/sh -e {ROOM}/restore.sh
ExecStopPost=/usr/sbin/nft -f {_RULES}
StandardOutput=null
StandardError=append:{_LOG}
"""


def claim_command(name: str) -> str:
    """Return a command that marks a machine as this copy's.  It fails if another was first."""
    return f"mkdir {ETC} && " + render_durable_write(sh(t"echo {name}"), MARK)


def render_firewall_rules(copy: Config, storage: Backup | None = None) -> str:
    """Render rules that let PostgreSQL's user call the copy's nodes, and nothing else.

    They stop what no setting can: foreign tables, dblink, and functions that send mail.  With
    `storage`, the user may also call its ports and resolve names, as pgBackRest must.
    """
    hosts = [each.host for each in copy.nodes.values()]
    allowed = ["ct direction reply", 'oifname "lo"']
    allowed += [f"{'ip6' if ':' in host else 'ip'} daddr {host}" for host in hosts]
    places = () if storage is None else (storage, storage.second)
    ports = {
        str(each.port) if each.kind is BackupStorageKind.SFTP else each.endpoint.partition(":")[2] or "443"
        for each in places
        if each is not None and each.kind is not BackupStorageKind.DIRECTORY
    }
    if ports:
        allowed += ["udp dport 53", f"tcp dport {{ 53, {', '.join(sorted(ports))} }}"]
    whose = f'meta skuid "{copy.postgres.user}"'
    lines = [*(f"{each} accept" for each in allowed), "meta l4proto tcp reject with tcp reset"]
    listed = "".join(f"    {whose} {each}\n" for each in (*lines, "reject"))
    return f"""# Made by `flightmode drill disaster`.
table {TABLE}
delete table {TABLE}
table {TABLE} {{
  chain output {{
    type filter hook output priority filter; policy accept;
{listed}  }}
}}
"""


def add_drill_steps(
    production: Config,
    copy: Config,
    secrets: Mapping[str, str],
    backup: BackupStartPoint,
    plans: list[HostPlan],
    ca_file: NamedFile | None = None,
    second_ca_file: NamedFile | None = None,
) -> list[HostPlan]:
    """Add the firewall to each database node's plan, and the restore to the first one's."""
    install = install_step(RequiredPackages((PROGRAM,), min_pgbackrest_version(copy.cluster.postgres_major)))
    restore = _restore_step(production, copy, secrets, backup, {STORAGE_CA: ca_file, SECOND_STORAGE_CA: second_ca_file})

    def amended(plan: HostPlan) -> HostPlan:
        if copy.nodes[plan.name].kind is NodeKind.WITNESS:
            return plan
        closed = replace(plan, steps=(_firewall_step(copy), *plan.steps))
        is_first = plan.name == bootstrap_node_name(copy)
        return insert_before_first_start(closed, install, restore) if is_first else closed

    return [amended(each) for each in plans]


def _firewall_step(copy: Config) -> ProvisionStep:
    """The fence is PostgreSQL's parent, and does not start without the rules."""
    home = f"{UNITS}/{FENCE}.d"
    drop_in = render_durable_write(sh(t"printf %s {_DROP_IN}"), f"{home}/drill.conf")
    command = f"{render_durable_write('cat', _RULES)} && mkdir -p {home} && {drop_in}"
    return ProvisionStep("keep PostgreSQL from calling other machines", command, render_firewall_rules(copy).encode())


def _restore_step(
    production: Config,
    copy: Config,
    secrets: Mapping[str, str],
    backup: BackupStartPoint,
    ca_files: Mapping[str, NamedFile | None],
) -> ProvisionStep:
    name = bootstrap_node_name(copy)
    data_dir = locations_of(copy, name).data_dir
    user = copy.postgres.user
    # What production has set with ALTER SYSTEM came with the data, and overrides flightmode.toml.
    silenced = "".join(f"\n{key} = {quote_conf_value(value)}" for key, value in SILENCED.items())
    auto = data_dir / "postgresql.auto.conf"
    silence = sh(t"printf '%s\\n' {silenced} >> {auto} && {render_flush(sh(t'{auto}')):raw}")
    # The restore trusts the operator's file, and one that was put on the spare by hand.
    trusted = {name: each for name, each in ca_files.items() if each is not None}
    by_hand = {name: locate_on_host(each) for name, each in trusted.items()}
    trust = "".join(sh(t"[ ! -f {path} ] || cat {path} >> {ROOM}/{name}\n") for name, path in by_hand.items())
    script = sh(t"""cp -p {ETC}/secrets/* {ROOM}/secrets/
{trust:raw}install -d -o {user} -m 0700 {ROOM}/state
chown {user} {ROOM}/secrets/*
chgrp {NODE_GROUP} {ROOM}/secrets
chmod 0750 {ROOM}/secrets
export FLIGHTMODE_CONFIG={ROOM}/flightmode.toml
{restore_step(copy, name, backup).command:raw}
{render_as_user(user, silence):raw}
""")
    files = {
        "flightmode.toml": render_restore_toml(production, copy, ROOM),
        "rules.nft": render_firewall_rules(copy, production.backup),
        "restore.sh": script,
        **{f"secrets/{key}": f"{value}\n" for key, value in secrets.items()},
    }
    files |= {name: f"{each.content.decode()}\n" for name, each in trusted.items() if each.content is not None}
    command = render_program(
        __file__,
        "run_restore.sh",
        unit_text=_RESTORE_UNIT,
        unit_file=_UNIT_FILE,
        room=str(ROOM),
        log=_LOG,
        unit=_UNIT,
        ex_usage=os.EX_USAGE,
        print_ancestry=render_as_user(copy.postgres.user, shlex.join(["cat", str(data_dir / ANCESTRY_FILE)])),
    )
    return ProvisionStep(RESTORE, command, _pack_files(files), tells=True, lasts=True, case=ErrorCase.RESTORE)


def _pack_files(files: Mapping[str, str]) -> bytes:
    """Pack files for a step's input, because everybody on the host can see its arguments."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, text in files.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode = len(text.encode()), 0o600
            archive.addfile(member, io.BytesIO(text.encode()))
    return packed.getvalue()


def plan_copy_removal(host: DesiredHost) -> HostPlan:
    """Plan to remove the copy from a machine that has its mark, with all of its data.

    The mark goes with the settings, after the data.  So an interrupted removal can be repeated.
    """
    *first, programs = (each for each in plan_uninstall(host).steps if each.title != KEPT)
    # The log may quote rows.  Tablespaces, clones and the restore are all beside the data.
    remove = "rm -rf --one-file-system"
    gone = f"{remove} {STATE} {STATE}-* {ROOM} {_LOG} {_UNIT_FILE}"
    if host.data_dir:
        data = render_in_data_parent(host.data_dir, host.postgres_user, f'{remove} "$data" "$data".*')
        gone = f"{{ {data}; }} && {gone}"
    opening = f"! nft list table {TABLE} >/dev/null 2>&1 || nft delete table {TABLE}"
    steps = (
        ProvisionStep("stop the restore", stop_units_command((_UNIT,))),
        *first,
        ProvisionStep("delete the data", gone, lasts=True),
        ProvisionStep("let PostgreSQL's user call other machines again", opening),
        programs,
    )
    return HostPlan(host.name, (), steps)
