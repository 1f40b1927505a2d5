"""Carries steps to the machines, works on all of them at once, and turns a failed command into a `Problem`.

A link is either an SSH connection, or a conductor's path to the machine's runner (`runner/relay.py`).
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Protocol

from flightmode.config import Config
from flightmode.errors import DeployUnfinished, HostKeyChanged, HostRefused, HostUnreachable, MachineLeftOut
from flightmode.operations.clients.machine_login import ssh_login_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.parts.app.machines import steps
from flightmode.parts.app.machines.state import Problem
from flightmode.remote.port import RemoteCommandResult, RemoteHost
from flightmode.remote.ssh import SshHost
from flightmode.shell_template import sh


class MachineLink(Protocol):
    """Carries steps to one machine.  Raises HostUnreachable, after which the step may or may not have run."""

    async def perform(self, step: steps.MachineStep, token: str, stdin: bytes | None = None) -> RemoteCommandResult: ...

    async def close(self) -> None: ...


Connect = Callable[[ClusterDir, str], Awaitable[RemoteHost]]
OpenLink = Callable[[str], Awaitable[MachineLink]]


@dataclass(frozen=True, slots=True)
class SshLink:
    """Renders each step here, and runs it over SSH."""

    config: Config
    remote: RemoteHost

    async def perform(self, step: steps.MachineStep, token: str, stdin: bytes | None = None) -> RemoteCommandResult:
        return await self.remote.run(step.render(self.config, token), stdin=stdin, within_s=step.within_s)

    async def close(self) -> None:
        await self.remote.close()


async def connect_by_ssh(cluster_dir: ClusterDir, machine: str) -> RemoteHost:
    """Log in to a machine with the address and the user that the cluster's directory has for it."""
    return await SshHost.connect(machine, cluster_dir.host_of(machine), ssh_login_of(cluster_dir, machine))


@asynccontextmanager
async def open_links(
    names: Sequence[str], open_link: OpenLink, optional: Collection[str]
) -> AsyncIterator[dict[str, MachineLink]]:
    """Yield a link to each machine that answers.

    Raises MachineLeftOut if one that is not `optional` does not answer, and DeployUnfinished if a link breaks later.
    """
    async with AsyncExitStack() as stack:

        async def try_link(name: str) -> MachineLink | None:
            try:
                link = await open_link(name)
            except (HostUnreachable, HostRefused, HostKeyChanged) as failure:
                if name in optional:
                    return None
                if not isinstance(failure, HostUnreachable) or len(names) == 1:
                    raise
                raise _build_left_out_error(name, failure) from None
            stack.push_async_callback(link.close)
            return link

        links = await run_on_each(names, try_link)
        try:
            yield {name: link for name, link in links.items() if link is not None}
        except HostUnreachable as failure:
            name = failure.message.partition(":")[0]
            text = f"lost the connection to {name}. Type the same command again: it continues."
            raise DeployUnfinished(text) from failure


def _build_left_out_error(name: str, failure: HostUnreachable) -> MachineLeftOut:
    remedy = f"Start that machine, or repeat the command with `{sh(t'--without {name}')}`."
    return MachineLeftOut(f"{failure.message}.\n{remedy}", hint=failure.hint_text, changed_nothing=True)


async def run_on_each[T](names: Iterable[str], work: Callable[[str], Awaitable[T]]) -> dict[str, T]:
    """Work on all machines at once.  Raises the first error, but only when all have ended."""
    names = list(names)
    results = dict[str, T]()
    outcomes = await asyncio.gather(*map(work, names), return_exceptions=True)
    for name, outcome in zip(names, outcomes, strict=True):
        if isinstance(outcome, BaseException):
            raise outcome
        results[name] = outcome
    return results


async def try_on_each(names: Iterable[str], work: Callable[[str], Awaitable[Problem | None]]) -> dict[str, Problem]:
    """Work on all machines at once, and return the problems of those on which it has failed."""
    outcomes = await run_on_each(names, work)
    return {name: problem for name, problem in outcomes.items() if problem is not None}


def find_problem(result: RemoteCommandResult) -> Problem | None:
    """Return a command's problem, or None if it has succeeded."""
    return None if result.status == 0 else Problem(failure_output(result))


def failure_output(result: RemoteCommandResult) -> str:
    """Return what a failed command has printed.  Never empty."""
    output = "\n".join(filter(None, (result.out.strip(), result.err.strip())))
    return output or f"exit status {result.status}"
