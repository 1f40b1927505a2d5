"""Carries out `restore`, `changes` and `undo` on a node, when they are typed on the operator's machine.

The node runs its own `flightmode` in a systemd unit, so nothing that happens to the connection stops it.
It keeps the output until somebody has seen the end.  Until then, the same words show that command again
and never start a second one: "10 minutes ago" would be another moment by then.
If another command shows that output, a note on this machine keeps the result until the first is typed again.
If the result is on a silent node, a command that may be a repetition is refused.
"""

import asyncio
import os
import secrets
import shlex
import signal
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from datetime import tzinfo
from typing import Final, NoReturn

import typer

from flightmode.backups.rules.time_parsing import format_full_time, parse_past_time
from flightmode.cli.cancel_on_signal import run_cancellable
from flightmode.cli.error_output import NodeErrorRelay
from flightmode.cli.operator_machine import OperatorMachine
from flightmode.cli.terminal import err, is_wrapping_enabled, out
from flightmode.errors import (
    CommandCutOff,
    HostRefused,
    HostUnreachable,
    NodeUnreachable,
    RequestOpen,
    RequestRefused,
    RequestUnfinished,
)
from flightmode.model.text.printable import escape_unprintable
from flightmode.operations.backups.awaited_command import AwaitedCommand, AwaitedCommands
from flightmode.operations.backups.choose_restore_node import NodeNeed, NodeSurvey, ReachedNode, survey_nodes
from flightmode.operations.backups.parse_time import (
    format_utc,
    local_zone,
    read_local_zone_file,
    resolve_before_failover,
)
from flightmode.operations.clients.machine_login import ssh_login_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.config_file import list_nearby_configs
from flightmode.process.background_tasks import start_reported_task
from flightmode.provision.desired.desired_state import KEPT_COMMANDS
from flightmode.provision.desired.systemd_units import PROGRAM
from flightmode.remote.detached_command import DetachedCommand
from flightmode.remote.terminal import read_input_line
from flightmode.version import version_with_commit

RESTORE_SLOT: Final = f"{KEPT_COMMANDS}/restore"
"""One for `restore` and `undo`, which share the restored copy.  It survives a reboot."""
READING_SLOTS: Final = "/run/flightmode-commands"
_FRESH_S: Final = 600.0
"""This long after a command's end, the same words may mean a new accident, which an old success must not answer."""
_INTERRUPTED: Final = 128 + signal.SIGINT
_TERMINATED: Final = 128 + signal.SIGTERM
_ALL_OR_NOTHING: Final = "A database has all of its changes or none: look at the data before you repeat it."

OptionValue = str | int | bool | Sequence[str] | None


@dataclass(frozen=True, slots=True)
class NodeCommand:
    """A verb with its arguments, as the user has typed it."""

    words: Sequence[str]
    """The verb, and the arguments that are no options."""
    options: Mapping[str, OptionValue]
    need: NodeNeed
    node: str | None
    """The node that the user has named."""
    time_option: str | None = None
    """The option whose value is a past moment."""
    parse_time: Callable[[str, float, tzinfo], float] = parse_past_time
    """The function with which the verb reads that option."""
    overwrites: bool = False
    """It replaces live data, so it asks first, unless it has `--yes`."""
    only_reads: bool = False

    @property
    def asks(self) -> bool:
        return self.overwrites and not self.options.get("--yes")

    @property
    def overwrites_unattended(self) -> bool:
        """Whether it replaces live data before a person can read a warning."""
        return self.overwrites and not (self.asks and os.isatty(0))

    def list_words(self, moment: str | None = None) -> list[str]:
        """Return the command in one spelling, with `moment` in place of the typed time."""
        words = [*self.words]
        for name, typed in self.options.items():
            value = moment if moment is not None and name == self.time_option else typed
            if isinstance(value, bool):
                words += [name] if value else []
            elif value is not None:
                for argument in [value] if isinstance(value, str | int) else value:
                    words += [name, str(argument)]
        return words

    def format_line(self) -> str:
        """Return what the user types to repeat it."""
        return _format_typed([*self.list_words(), *(("--node", self.node) if self.node else ())])


def run_on_node(cluster_dir: ClusterDir, command: NodeCommand) -> NoReturn:
    """Run the command on the right node, show its output, and exit with its status.

    Raises RequestUnfinished if the connection is lost, RequestOpen if another command is in the way,
    RequestRefused or NodeUnreachable if it may be a repetition, CommandCutOff, and what `NodeSurvey.choose` raises.
    """
    raise typer.Exit(run_cancellable(_start_or_rejoin(cluster_dir, command)))


async def _start_or_rejoin(cluster_dir: ClusterDir, command: NodeCommand) -> int:
    typed_s = time.monotonic()
    zone = local_zone()
    awaited = AwaitedCommands(cluster_dir.home / "awaited-commands")
    directory = f"{READING_SLOTS}/{secrets.token_hex(6)}" if command.only_reads else RESTORE_SLOT
    async with AsyncExitStack() as stack:
        survey = await survey_nodes(cluster_dir, command.node, directory, stack)
        node = _find_earlier_command(survey, command)
        if node is None or node.command is None or node.command.typed != command.list_words():
            _refuse_if_result_is_gone(survey, command, awaited)
        if node is not None:
            return await _rejoin(cluster_dir, survey, node, command, awaited)
        node = survey.choose(command.need, command.node)
        _refuse_possible_repetition(survey, node, command, awaited)
        moment = None
        if isinstance(text := command.options.get(command.time_option or ""), str):
            wall_s = await resolve_before_failover(cluster_dir, text)
            moment = format_utc(wall_s or command.parse_time(text, typed_s + node.clock_offset_s, zone))
        for failure in () if command.only_reads else survey.failures.values():
            err.print(f"{failure.message}. An earlier restore or undo there can't be seen.")
        await _report_other_release(node)
        if not command.options.get("--json"):
            err.print(f"running on {node.name}")
        follower = _Follower(node, command, awaited)
        return await follower.run(([PROGRAM, *command.list_words(moment)], _build_environment(cluster_dir, node.name)))


def _find_earlier_command(survey: NodeSurvey, command: NodeCommand) -> ReachedNode | None:
    """Return a node whose slot is in use, preferably by the same command.

    The newest comes first: a node that was silent may return with an older result of the same words.
    """
    busy_nodes = [node for node in survey.reached.values() if node.command is not None]
    busy_nodes.sort(key=lambda node: node.command.started_wall_s if node.command else 0.0, reverse=True)
    words = command.list_words()
    nodes_with_same_words = [node for node in busy_nodes if node.command is not None and node.command.typed == words]
    return next(iter([*nodes_with_same_words, *busy_nodes]), None)


def _refuse_if_result_is_gone(survey: NodeSurvey, command: NodeCommand, awaited: AwaitedCommands) -> None:
    """Raise RequestRefused, once, if the command was sent before and its node no longer has the result."""
    sent = awaited.find(command.list_words())
    if sent is None:
        return
    if sent.result is None and sent.node in survey.failures:
        # The silent node may still have it.  See `_refuse_possible_repetition`.
        return
    awaited.forget(sent.typed)
    unknown = (
        f"you have sent this command to {sent.node} before, and its result is not there. Another computer "
        "has shown it, or the command never arrived"
    )
    raise RequestRefused(
        f"{sent.result or unknown}. It was not started now. Look at the data. "
        "If you still need the command, type it once more",
        hint="flightmode status",
    )


def _remember_command(awaited: AwaitedCommands, command: AwaitedCommand) -> None:
    try:
        awaited.remember(command)
    except OSError as failure:
        # A full or read-only disk here must not prevent a restore.
        err.print(
            f"can't write in {awaited.directory}: {failure.strerror}. "
            f"Look at the data before you repeat `{_format_typed(command.typed)}`."
        )


def _refuse_possible_repetition(
    survey: NodeSurvey, chosen: ReachedNode, command: NodeCommand, awaited: AwaitedCommands
) -> None:
    """Raise if the command may have run already on a node that does not answer.

    With `--node`, the user accepts what a silent node may hide.
    """
    was_sent = awaited.find(command.list_words()) is not None
    if survey.failures and command.node is None and (was_sent or command.overwrites_unattended):
        raise NodeUnreachable(
            f"this command may have run already on {' or '.join(survey.failures)}, which can't be asked. "
            "It was not started now. If you have typed it before, look at the data. "
            f"To start it as a new command, add --node {chosen.name}:\n"
            f"  {replace(command, node=chosen.name).format_line()}",
            hint="flightmode status",
        )


async def _rejoin(
    cluster_dir: ClusterDir, survey: NodeSurvey, node: ReachedNode, command: NodeCommand, awaited: AwaitedCommands
) -> int:
    """Follow the earlier command if it is the same.  Otherwise start nothing until its result has been seen."""
    earlier = node.command
    assert earlier is not None
    began = _format_start_time(earlier)
    now_s = time.monotonic() + node.clock_offset_s
    note = awaited.find(earlier.typed)
    was_shown = note is not None and note.result is not None
    is_awaited = earlier.ended_wall_s is None or (now_s - earlier.ended_wall_s < _FRESH_S and not was_shown)
    if earlier.typed == command.list_words() and is_awaited and command.node in (None, node.name):
        state = "still runs" if earlier.ended_wall_s is None else "has ended"
        err.print(f"This command was started on {node.name} on {began}, and {state}. It is not started again.")
        status = await _Follower(node, command, awaited).run(None)
        if earlier.ended_wall_s is not None:
            # The first line may have scrolled away.
            err.print(f"That was the result of the command of {began}. Nothing was started now.")
        return status
    if earlier.ended_wall_s is None:
        raise _build_busy_error(node, earlier)
    await _show_result_and_refuse(cluster_dir, survey, node, command, awaited)


async def _show_result_and_refuse(
    cluster_dir: ClusterDir, survey: NodeSurvey, node: ReachedNode, command: NodeCommand, awaited: AwaitedCommands
) -> NoReturn:
    """Show the ended command that the node still holds, and delete it there.  Raise, because `command` has not run."""
    earlier = node.command
    assert earlier is not None
    began = _format_start_time(earlier)
    err.print(f"{node.name} still has the result of `{_format_typed(earlier.typed)}`, which began on {began}:")
    status = None
    # A script would take the earlier command's error for that of its own.
    relay = NodeErrorRelay(allows_retry=False)
    async for event in node.slot.follow(earlier):
        _write_text("err", relay.feed(event.get("out") or event.get("err") or event.get("answer", "")))
        status = event.get("status", status)
    _write_text("err", relay.finish())
    result = _describe_result(node.name, earlier, status)
    is_same = earlier.typed == command.list_words()
    if is_same:
        awaited.forget(earlier.typed)
    else:
        # Whoever typed the earlier command may not be reading this, and may type it again.
        _remember_command(awaited, AwaitedCommand(earlier.typed, node.name, result))
    try:
        await node.slot.forget(earlier)
    except HostRefused as failure:
        other = next((name for name in survey.reached if name != node.name), node.name)
        raise HostRefused(
            f"{failure.message}. The result above can't be deleted, so no command can start from this machine. "
            f"If you still need yours, log in to {other}, and type it there as root. Give a time with its zone",
            hint=f"ssh {cluster_dir.ssh_arguments(cluster_dir.host_of(other))}",
        ) from None
    if is_same:
        # After RequestOpen, a script would try again, and so restore twice.
        raise RequestRefused(
            f"{result}, as shown above. It was not started now. Repeat it only if you want it to run a second time",
            hint="flightmode status",
        )
    text = f"an earlier command on {node.name} {_describe_end(status)}, as shown above. Yours was not started"
    if command.overwrites:
        # It may be the earlier command in other words: with --yes, or with a time that a script has computed again.
        raise RequestRefused(f"{text}. Look at the data, and repeat it only if it is needed", hint="flightmode status")
    raise RequestOpen(f"{text}: repeat it if need be", hint=command.format_line())


def _format_start_time(command: DetachedCommand) -> str:
    return format_full_time(command.started_wall_s, local_zone())


def _describe_end(status: int | None) -> str:
    return "was cut off" if status is None else f"ended with exit status {status}"


def _describe_result(node: str, command: DetachedCommand, status: int | None) -> str:
    return f"this command was started on {node} on {_format_start_time(command)}, and {_describe_end(status)}"


def _build_busy_error(node: ReachedNode, earlier: DetachedCommand) -> RequestOpen:
    text = f"another command still runs on {node.name}. Type it again to see its progress, or to stop it with Ctrl-C"
    return RequestOpen(text, hint=_format_typed(earlier.typed))


def _format_typed(words: Sequence[str]) -> str:
    return shlex.join(["flightmode", *words])


async def _report_other_release(node: ReachedNode) -> None:
    """Go on with any release, because a cluster in trouble can't be upgraded.  Raises HostRefused without one."""
    ran = await node.slot.host.run(f"{PROGRAM} --version")
    if ran.status != 0:
        raise HostRefused(f"Flightmode does not start on {node.name}: {ran.err.strip()}", hint="flightmode provision")
    if (node_version := ran.out.strip().removeprefix("flightmode ")) != version_with_commit():
        err.print(
            f"{node.name} runs Flightmode {node_version}, and this machine {version_with_commit()}. An older release "
            f"may lack an option, and prints commands and paths for root on {node.name}. "
            "To bring the nodes to this release: flightmode upgrade"
        )


def _build_environment(cluster_dir: ClusterDir, name: str) -> dict[str, str]:
    operator = OperatorMachine(
        node=name,
        ssh_arguments=cluster_dir.ssh_arguments(cluster_dir.host_of(name)),
        needs_sudo=ssh_login_of(cluster_dir, name).user != "root",
        config="" if list_nearby_configs() == [cluster_dir.path] else str(cluster_dir.path),
    )
    layout = {"COLUMNS": str(out.width), "FLIGHTMODE_WRAP": str(int(is_wrapping_enabled()))}
    return {"FLIGHTMODE_NODE": name, **layout, **operator.as_environment()}


def _write_text(stream: str, text: str) -> None:
    file = sys.stdout if stream == "out" else sys.stderr
    print(escape_unprintable(text, keep="\n"), end="", file=file, flush=True)


@dataclass(slots=True)
class _Follower:
    """Shows a command's output until its end, and passes on the user's answer and Ctrl-C."""

    node: ReachedNode
    command: NodeCommand
    awaited: AwaitedCommands
    _interrupted: asyncio.Event = field(default_factory=asyncio.Event)
    _asked: asyncio.Event = field(default_factory=asyncio.Event)
    _is_answer_shown: bool = False

    async def run(self, launch: tuple[Sequence[str], Mapping[str, str]] | None) -> int:
        """Start these arguments in this environment, or else follow what the node has.  Return the exit status."""
        slot = self.node.slot
        name = self.node.name
        typed = self.command.list_words()
        detached = self.node.command
        task = asyncio.current_task()
        assert task is not None
        asyncio.get_running_loop().add_signal_handler(signal.SIGINT, self._interrupt, task)
        if not self.command.only_reads:
            _remember_command(self.awaited, AwaitedCommand(typed, name))
        try:
            if launch is not None:
                detached = await slot.start(typed, *launch, read_local_zone_file())
            assert detached is not None
            if detached.typed != typed:
                self.awaited.forget(typed)
                raise _build_busy_error(self.node, detached)
            status = await self._show_events(detached)
        except HostUnreachable as failure:
            raise self._build_lost_error(failure, is_started=detached is not None) from None
        except asyncio.CancelledError:
            if not self.command.only_reads:
                err.print(f"\nThe command is still running on {name}. Type it again to see how it ends.")
            if self._interrupted.is_set():
                return _INTERRUPTED
            raise
        self.awaited.forget(typed)
        try:
            await slot.forget(detached)
        except (HostUnreachable, HostRefused) as failure:
            err.print(f"{failure.message}. The command has ended, but {name} may show this result once more.")
            if not self.command.only_reads:
                # Otherwise this result would pass for that of the next command with the same words.
                _remember_command(self.awaited, AwaitedCommand(typed, name, _describe_result(name, detached, status)))
        if status is None:
            text = f"the command was cut off on {name}, by a reboot for example. {_ALL_OR_NOTHING}"
            raise CommandCutOff(text if not self.command.only_reads else f"the command was cut off on {name}")
        if status == RequestUnfinished.exit_status and self.command.overwrites:
            # That status tells a script to repeat the command.  The node may use it after a change, too.
            err.print(f"The command has ended on {name}. Typed again, it runs a second time: look at the data first.")
            return RequestRefused.exit_status
        if status == _TERMINATED:
            err.print("\nStopped." if self.command.only_reads else f"\nStopped. {_ALL_OR_NOTHING}")
        return _INTERRUPTED if status == _TERMINATED and self._interrupted.is_set() else status

    def _interrupt(self, task: asyncio.Task[int]) -> None:
        if self._interrupted.is_set():
            task.cancel()
        else:
            self._interrupted.set()
            err.print(f"\nstopping the command on {self.node.name}. Press Ctrl-C again to leave without waiting")

    async def _show_events(self, detached: DetachedCommand) -> int | None:
        stopping = start_reported_task(self._pass_interrupt(detached))
        answering = start_reported_task(self._pass_answer(detached))
        # An error that invites a retry may come after the data has changed.
        relay = NodeErrorRelay(allows_retry=not self.command.overwrites)
        try:
            async for event in self.node.slot.follow(detached):
                match event:
                    case {"out": str(text)}:
                        _write_text("out", text)
                    case {"err": str(text)}:
                        _write_text("err", relay.feed(text))
                        if self.command.asks and not text.endswith("\n"):
                            self._asked.set()
                    case {"answer": str(text)}:
                        answering.cancel()
                        _write_text("err", "" if self._is_answer_shown else f"{text.strip() or '(no answer)'}\n")
                    case {"status": int(status)}:
                        return status
        finally:
            stopping.cancel()
            answering.cancel()
            if rest := relay.finish():
                _write_text("err", rest)
        return None

    async def _pass_interrupt(self, detached: DetachedCommand) -> None:
        await self._interrupted.wait()
        try:
            await self.node.slot.stop(detached)
        except (HostUnreachable, HostRefused) as failure:
            err.print(f"the command may not have been stopped: {failure.message}")

    async def _pass_answer(self, detached: DetachedCommand) -> None:
        await self._asked.wait()
        line = await read_input_line()
        self._is_answer_shown = os.isatty(0)
        try:
            await self.node.slot.answer(detached, line)
        except (HostUnreachable, HostRefused) as failure:
            err.print(f"your answer may not have arrived: {failure.message}")

    def _build_lost_error(self, failure: HostUnreachable, *, is_started: bool) -> HostUnreachable | RequestUnfinished:
        again = self.command.format_line()
        if self.command.only_reads:
            return HostUnreachable(failure.message, hint=again)
        state = "The command goes on there" if is_started else "If the command has started, it goes on there"
        text = f"{failure.message}. {state}. Type it again to see its progress and its result: it does not run twice"
        return RequestUnfinished(text, hint=again)
