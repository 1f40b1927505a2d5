"""Takes the spare machines for a copy, and removes the copy from them."""

import asyncio
import shlex
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from flightmode.config.derive import bootstrap_of
from flightmode.errors import CopyLeft, FlightmodeError, HostRefused, HostUnfit, NotASpare, typed
from flightmode.model.named_file import NamedFile
from flightmode.operations.clients.ssh import login_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Caution, Report, ignore
from flightmode.parts.drills.disaster import spares
from flightmode.parts.drills.disaster.copy_dir import delete_directory, removal_command
from flightmode.parts.drills.disaster.port import Access
from flightmode.parts.drills.disaster.steps import claim_command, removal_with_data
from flightmode.provision.apply import LOOK_WITHIN_S, carry_out
from flightmode.provision.bundle import bundle_of
from flightmode.provision.desired import AUTHORITY, Wanted
from flightmode.provision.forbidden_edits import is_another_s
from flightmode.provision.named_files_plan import locate_on_host
from flightmode.provision.parts import wanted
from flightmode.provision.release.wheels import Release
from flightmode.remote.port import Remote


def hosts_of(copy: ClusterDir) -> list[Wanted]:
    config = copy.config
    return [wanted(config, each, bundle_of(config, copy.path, each)) for each in config.nodes]


def refuse(problems: Sequence[str]) -> None:
    """Raise NotASpare if there is any problem."""
    if problems:
        text = "\n  ".join(("these are no spare machines, so nothing was changed:", *problems))
        raise NotASpare(f"{text}\nA drill needs bare machines, because it deletes its data there.")


async def check_spares(production: ClusterDir, copy: ClusterDir, access: Access) -> None:
    """Inspect all machines, and change none.  Raises NotASpare, HostUnreachable, HostRefused.

    This pins their host keys, so all later steps go to the same machines.
    """
    names = spares.places_of(production.config)
    async with access.remotes(copy, hosts_of(copy)) as remotes:
        looks = (_look(copy, name, remotes[name], names) for name in copy.machines)
        found = dict(
            zip(map(copy.host_of, copy.machines), await asyncio.gather(*looks), strict=True)
        )
    known, own = _text(login_of(production).known_hosts), _text(Path(spares.BOOT_ID)).strip()
    refuse(spares.obstacles(production.config, known, found, own))


async def check_ca_file(file: NamedFile | None, copy: ClusterDir, access: Access) -> None:
    """Raise HostUnfit unless this computer or the spare that restores has `backup.ca_file`."""
    if file is None or file.content is not None:
        return
    name, path = bootstrap_of(copy.config), locate_on_host(file)
    async with access.remotes(copy, hosts_of(copy)) as remotes:
        ran = await remotes[name].run(f"test -f {shlex.quote(path)}")
    if ran.status != 0:
        here = file.problem or f"{file.source} is not on this computer"
        text = f"the drill needs the file of {file.setting}, but {copy.host_of(name)} has no {path}"
        raise HostUnfit(
            f"nothing was changed: {text}, and {here}", hint=f"ls -l {typed(file.source)}"
        )


async def claim(copy: ClusterDir, access: Access) -> None:
    """Mark the machines as this copy's.  Raises HostRefused, HostUnreachable."""
    async with access.remotes(copy, hosts_of(copy)) as remotes:
        for name in copy.machines:
            ran = await remotes[name].run(claim_command(copy.config.cluster.name))
            if ran.status != 0:
                text = f"could not take {copy.host_of(name)} for the drill: {ran.err.strip()}"
                raise HostRefused(text, hint=f"ssh {copy.login(copy.host_of(name))}")


async def remove(copy: ClusterDir, access: Access, report: Report) -> None:
    """Delete the copy with its data on each machine that answers, and then its directory.

    May be repeated.  Raises CopyLeft.
    """

    async def one(host: Wanted) -> list[str]:
        try:
            async with access.remotes(copy, [host]) as remotes:
                return await _remove_from(copy, host, remotes, report)
        except FlightmodeError as failure:
            return [failure.message]

    left = [words for each in await asyncio.gather(*map(one, hosts_of(copy))) for words in each]
    if left:
        name = copy.config.cluster.name
        text = "\n  ".join((f"the copy {name} may still have your customers' data:", *left))
        gone = f"If you have deleted the machines or the data: rm -r {typed(copy.path.parent)}"
        raise CopyLeft(f"{text}\n{gone}", hint=removal_command(name))
    delete_directory(copy)


async def _remove_from(
    copy: ClusterDir, host: Wanted, remotes: Mapping[str, Remote], report: Report
) -> list[str]:
    """Return what is left.  A machine may have got another job since the drill began."""
    remote = remotes[host.name]
    before = await _look(copy, host.name, remote)
    authority = await remote.run(f"[ ! -e {AUTHORITY} ] || cat {AUTHORITY}")
    if before.mark != copy.config.cluster.name:
        # Without the mark nothing proves whose files these are, so a person must look.
        if before.traces and not (before.mark or authority.out):
            return [f"{host.host} has {', '.join(before.traces)}: delete what is the copy's"]
        if before.traces:
            report(Caution(f"{host.host} serves another cluster now, and was left as it is"))
        return []
    if authority.status != 0 or is_another_s(host, authority.out.encode()):
        return [f"{host.host} may serve another cluster now, and was left as it is"]
    await carry_out([removal_with_data(host)], remotes, Release(""), ignore)
    after = await _look(copy, host.name, remote)
    return [f"{host.host} still has {each}" for each in (*after.traces, *after.servers)]


async def _look(
    copy: ClusterDir, name: str, remote: Remote, names: Iterable[str] = ()
) -> spares.Spare:
    ran = await remote.run(spares.script(copy.config, name, names), within_s=LOOK_WITHIN_S)
    found, host = spares.read(ran.out), copy.host_of(name)
    if found is None:
        text = f"could not inspect {host}: {ran.err.strip()}"
        raise HostRefused(text, hint=f"ssh {copy.login(host)}")
    return found


def _text(path: Path) -> str:
    return path.read_text(errors="replace") if path.exists() else ""
