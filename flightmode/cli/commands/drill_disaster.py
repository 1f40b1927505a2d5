"""`flightmode drill disaster`: rebuild the cluster from its backups on spare machines."""

from collections.abc import Mapping
from dataclasses import asdict, replace
from pathlib import Path
from typing import Annotated, Final

import typer

from flightmode.backups.rules.time_parsing import format_full_time
from flightmode.cli.cancel_on_signal import run_cancellable
from flightmode.cli.cluster_request_helpers import confirm_cluster_name
from flightmode.cli.options import AsJson, BackupsOf, ConfigPath
from flightmode.cli.output import err, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.errors import RequestWrong
from flightmode.operations.backups.parse_time import local_zone, local_zone_name
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.operations.local.formatting import format_size
from flightmode.parts.drills.disaster import claim_and_release_spares, copy_dir, machine_access_interface
from flightmode.parts.drills.disaster.run import (
    DisasterDrill,
    DisasterDrillOutcome,
    DisasterDrillPlan,
    plan_disaster_drill,
)
from flightmode.provision.plan_cluster_from_backup import BackupStartPoint
from flightmode.shell_template import sh

On = Annotated[
    list[str] | None,
    typer.Option(
        "--on",
        metavar="HOST...",
        help="Three bare machines: IP addresses, USER@ADDRESS:PORT, or aliases of ~/.ssh/config. "
        "If you have a witness, the last becomes it.",
    ),
]
MoreHosts = Annotated[list[str] | None, typer.Argument(hidden=True, metavar="[HOST]")]
Keep = Annotated[bool, typer.Option("--keep", help="Leave the copy running, with your customers' data.")]
Remove = Annotated[
    str | None, typer.Option("--remove", metavar="NAME", help="Only delete a copy that a drill has left.")
]
Passphrase = Annotated[
    Path | None,
    typer.Option(
        "--passphrase-file",
        metavar="FILE",
        help="Also test this separately stored copy of the backup passphrase.",
    ),
]
User = Annotated[str | None, typer.Option(help="The spares' SSH user. Default: provision.ssh_user.")]
Port = Annotated[int | None, typer.Option(min=1, max=65535, help="The spares' SSH port. Default: provision.ssh_port.")]
Wait = Annotated[float, typer.Option("--wait", min=1, help="Seconds that the standby may take to copy the data.")]
Yes = Annotated[bool, typer.Option("--yes", help="Do not ask for the cluster's name.")]

_PHASES: Final[Mapping[str, str]] = {
    "check": "check the machines",
    "install": "install the programs",
    "restore": "restore the backup and replay the WAL",
    "standby": "start the cluster and copy the data to the standby",
    "commit": "commit a row",
}


def disaster(
    on: On = None,
    more: MoreHosts = None,
    keep: Keep = False,
    remove: Remove = None,
    backups_of: BackupsOf = None,
    passphrase: Passphrase = None,
    ssh_user: User = None,
    ssh_port: Port = None,
    wait_s: Wait = 3600.0,
    yes: Yes = False,
    config: ConfigPath = DEFAULT_CONFIG,
    json: AsJson = False,
) -> None:
    """Test disaster recovery: rebuild the cluster from its backups on spare machines, and time it.

    The copy has its own name and certificates. It only reads the backups, and runs no jobs, alerts or
    subscriptions. The drill checks that the copy commits with synchronous replication, and then deletes the copy
    with its data. Production may be down meanwhile.
    Exit status: 0 passed; 1 the restored cluster did not work; 69 a spare can't be reached; 75 a step failed, or
    the copy was not deleted; 78 a machine is unsuitable or in use.
    """
    if remove is not None:
        _remove_cluster_copy(remove, alone=not (on or more or keep), json=json)
        return
    hosts = [host for each in (*(on or ()), *(more or ())) for host in each.split(",")]
    options = {"ssh_user": ssh_user, "ssh_port": ssh_port}
    planned = plan_disaster_drill(_override_ssh_login(load_cluster_dir(config), options), hosts, passphrase, options)
    _announce_drill(planned, keep=keep)
    if not yes:
        confirm_cluster_name(planned.production.config.cluster.name)
    backup = BackupStartPoint(None, backups_of, local_zone_name())
    drill = DisasterDrill(
        planned, backup, keep, wait_s, machine_access_interface.NETWORK, make_progress_printer(json=json)
    )
    try:
        run_cancellable(drill.run())
    finally:
        if drill.outcome is not None:
            _print_outcome(drill, drill.outcome, json=json)
        if drill.left is not None:
            _print_leftover_copy(drill.left, runs=keep and drill.outcome is not None)


def _override_ssh_login(cluster_dir: ClusterDir, given: Mapping[str, object]) -> ClusterDir:
    login = cluster_dir.config.provision.model_copy(update={k: v for k, v in given.items() if v})
    return replace(cluster_dir, config=cluster_dir.config.model_copy(update={"provision": login}))


def _remove_cluster_copy(name: str, *, alone: bool, json: bool) -> None:
    if not alone:
        text = "--remove takes neither --on nor --keep: the copy knows its machines"
        raise RequestWrong(text, hint="flightmode drill disaster --help")
    run_cancellable(
        claim_and_release_spares.remove_copy(
            copy_dir.open_copy_dir(name), machine_access_interface.NETWORK, make_progress_printer(json=json)
        )
    )
    if json:
        print_json({"copy": name, "removed": True})
    else:
        out.print(f"the copy {name} and its data are deleted")


def _announce_drill(planned: DisasterDrillPlan, *, keep: bool) -> None:
    for name in copy_dir.list_leftover_copies():
        err.print(f"An earlier drill has left a copy. Delete it: {copy_dir.removal_command(name)}")
    copy, name = planned.copy, planned.production.config.cluster.name
    err.print(f"This drill builds a copy of {name} from its backups, with your customers' data, on:")
    for node, each in copy.nodes.items():
        err.print(f"  {node}  {each.host}  {each.kind.value}")
    err.print("It first checks that they are bare. It changes neither production nor its backups.")
    end = "The copy stays. Later" if keep else "At the end it deletes the copy. If it is cut short"
    err.print(f"{end}, this command deletes it: {copy_dir.removal_command(copy.cluster.name)}")


def _print_outcome(drill: DisasterDrill, outcome: DisasterDrillOutcome, *, json: bool) -> None:
    found = outcome.verified
    if json:
        figures = {key: value for key, value in asdict(outcome).items() if key != "verified"}
        ends = {"recorded": drill.is_recorded, "removed": drill.left is None}
        name = drill.planned.copy.cluster.name
        print_json({"copy": name, "took_s": outcome.took_s, **figures, **asdict(found), **ends})
        return
    out.print(f"\nThe disaster drill has passed in {outcome.took_s:.0f} s:")
    for phase, took_s in outcome.phases_s.items():
        out.print(f"  {took_s:7.1f} s  {_PHASES[phase]}")
    moment = format_full_time(outcome.restored_wall_s, local_zone())
    out.print(f"It restored the backups of {outcome.backups_of} up to the commit at {moment}.")
    out.print(f"A disaster would have lost at most the {outcome.lost_s:.0f} s after that commit.")
    if outcome.lost_s > 60 + 2 * drill.planned.production.config.backup.archive_every_s:
        out.print("If production wrote in that time, its backups are late: flightmode backup list")
    listed = ", ".join(f"{name} ({format_size(count)})" for name, count in found.databases.items())
    out.print(f"The copy had these databases: {listed}.")
    out.print(f"{found.primary} took a commit, and its synchronous standby {found.standby} had it.")
    if drill.is_recorded:
        out.print("Production has stored the result.")
    if drill.left is None:
        out.print("The copy and its data are deleted. You can give the machines back.")


def _print_leftover_copy(copy: ClusterDir, *, runs: bool) -> None:
    name, hosts = copy.config.cluster.name, ", ".join(map(copy.host_of, copy.machines))
    err.print(f"The copy {name} is left on {hosts}, and may have your customers' data.")
    if runs:
        err.print(f"Look at it: {sh(t'flightmode psql --superuser --config {copy.path}')}")
    err.print(f"Delete it: {copy_dir.removal_command(name)}")
