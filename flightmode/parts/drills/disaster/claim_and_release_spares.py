"""Takes the spare machines for a copy, and removes the copy from them."""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from flightmode.config.derived.derived_values import bootstrap_node_name
from flightmode.errors import DrillCopyNotRemoved, FlightmodeError, HostRefused, HostUnfit, NotASpare
from flightmode.model.hosts.config_referenced_file import NamedFile
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report, ignore_progress
from flightmode.parts.drills.disaster import spare_checks
from flightmode.parts.drills.disaster.copy_dir import delete_directory, removal_command
from flightmode.parts.drills.disaster.machine_access_interface import DisasterDrillAccess
from flightmode.parts.drills.disaster.provision_steps import claim_command, plan_copy_removal
from flightmode.provision.apply import LOOK_WITHIN_S, run_plans
from flightmode.provision.checks.forbidden_config_edits import trusts_only_foreign_cas
from flightmode.provision.desired.desired_state import AUTHORITY, DesiredHost
from flightmode.provision.desired.referenced_files_plan import locate_on_host
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.provision.release.wheels import FlightmodeRelease
from flightmode.remote.port import RemoteHost
from flightmode.shell_template import sh


def wanted_host_states(copy: ClusterDir) -> list[DesiredHost]:
    config = copy.config
    return [build_desired_host(config, each, load_host_bundle(config, copy.path, each)) for each in config.nodes]


def raise_if_problems(problems: Sequence[str]) -> None:
    """Raise NotASpare if there is any problem."""
    if problems:
        text = "\n  ".join(("these are no spare machines:", *problems))
        raise NotASpare(
            f"{text}\nA drill needs bare machines, because it deletes its data there.", changed_nothing=True
        )


async def check_spares(production: ClusterDir, copy: ClusterDir, access: DisasterDrillAccess) -> None:
    """Inspect all machines, and change none.  Raises NotASpare, HostUnreachable, HostRefused.

    This pins their host keys, so all later steps go to the same machines.
    """
    names = spare_checks.production_addresses(production.config)
    async with access.connect_to_hosts(copy, wanted_host_states(copy)) as remotes:
        looks = (_inspect_spare(copy, name, remotes[name], names) for name in copy.machines)
        found = dict(zip(map(copy.host_of, copy.machines), await asyncio.gather(*looks), strict=True))
    known, own = (
        _read_text_or_empty(production.known_hosts),
        _read_text_or_empty(Path(spare_checks.BOOT_ID)).strip(),
    )
    raise_if_problems(spare_checks.list_obstacles(production.config, known, found, own))


async def check_ca_file(file: NamedFile | None, copy: ClusterDir, access: DisasterDrillAccess) -> None:
    """Raise HostUnfit unless this computer or the spare that restores has `backup.ca_file`."""
    if file is None or file.content is not None:
        return
    name, path = bootstrap_node_name(copy.config), locate_on_host(file)
    async with access.connect_to_hosts(copy, wanted_host_states(copy)) as remotes:
        ran = await remotes[name].run(sh(t"test -f {path}"))
    if ran.status != 0:
        here = file.problem or f"{file.source} is not on this computer"
        text = f"the drill needs the file of {file.setting_name}, but {copy.host_of(name)} has no {path}"
        raise HostUnfit(f"{text}, and {here}", hint=sh(t"ls -l {file.source}"), changed_nothing=True)


async def claim_machines(copy: ClusterDir, access: DisasterDrillAccess) -> None:
    """Mark the machines as this copy's.  Raises HostRefused, HostUnreachable."""
    async with access.connect_to_hosts(copy, wanted_host_states(copy)) as remotes:
        for name in copy.machines:
            ran = await remotes[name].run(claim_command(copy.config.cluster.name))
            if ran.status != 0:
                text = f"could not take {copy.host_of(name)} for the drill: {ran.err.strip()}"
                raise HostRefused(text, hint=f"ssh {copy.ssh_arguments(copy.host_of(name))}")


async def remove_copy(copy: ClusterDir, access: DisasterDrillAccess, report: Report) -> None:
    """Delete the copy with its data on each machine that answers, and then its directory.

    May be repeated.  Raises CopyLeft.
    """

    async def one(host: DesiredHost) -> list[str]:
        try:
            async with access.connect_to_hosts(copy, [host]) as remotes:
                return await _remove_copy_from_host(copy, host, remotes, report)
        except FlightmodeError as failure:
            return [failure.message]

    left = [words for each in await asyncio.gather(*map(one, wanted_host_states(copy))) for words in each]
    if left:
        name = copy.config.cluster.name
        text = "\n  ".join((f"the copy {name} may still have your customers' data:", *left))
        gone = f"If you have deleted the machines or the data: {sh(t'rm -r {copy.path.parent}')}"
        raise DrillCopyNotRemoved(f"{text}\n{gone}", hint=removal_command(name))
    delete_directory(copy)


async def _remove_copy_from_host(
    copy: ClusterDir, host: DesiredHost, remotes: Mapping[str, RemoteHost], report: Report
) -> list[str]:
    """Return what is left.  A machine may have got another job since the drill began."""
    remote = remotes[host.name]
    before = await _inspect_spare(copy, host.name, remote)
    authority = await remote.run(f"[ ! -e {AUTHORITY} ] || cat {AUTHORITY}")
    if before.mark != copy.config.cluster.name:
        # Without the mark nothing proves whose files these are, so a person must look.
        if before.traces and not (before.mark or authority.out):
            return [f"{host.host} has {', '.join(before.traces)}: delete what is the copy's"]
        if before.traces:
            report(Caution(f"{host.host} serves another cluster now, and was left as it is"))
        return []
    if authority.status != 0 or trusts_only_foreign_cas(host, authority.out.encode()):
        return [f"{host.host} may serve another cluster now, and was left as it is"]
    await run_plans([plan_copy_removal(host)], remotes, FlightmodeRelease(""), ignore_progress)
    after = await _inspect_spare(copy, host.name, remote)
    return [f"{host.host} still has {each}" for each in (*after.traces, *after.servers)]


async def _inspect_spare(
    copy: ClusterDir, name: str, remote: RemoteHost, names: Iterable[str] = ()
) -> spare_checks.SpareFacts:
    ran = await remote.run(spare_checks.build_facts_script(copy.config, name, names), within_s=LOOK_WITHIN_S)
    found, host = spare_checks.parse_spare_facts(ran.out), copy.host_of(name)
    if found is None:
        text = f"could not inspect {host}: {ran.err.strip()}"
        raise HostRefused(text, hint=f"ssh {copy.ssh_arguments(host)}")
    return found


def _read_text_or_empty(path: Path) -> str:
    return path.read_text(errors="replace") if path.exists() else ""
