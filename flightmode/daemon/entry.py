"""The controller of a web entry: `python -m flightmode.daemon.entry DIRECTORY`.

HAProxy's unit runs it with `--prepare` first, and `provision` runs it with `--check`.
"""

import argparse
import asyncio
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from flightmode.daemon.startup.drop_annotations import drop_function_annotations

if __name__ == "__main__":
    drop_function_annotations()

from flightmode.agent.clock import SystemClock
from flightmode.daemon.startup.json_logging import configure_json_logging, log_uncaught_error
from flightmode.errors import EntryError, EntryFilesUnusable, HaproxyRefuses, HaproxySilent
from flightmode.model.web.entry import EntrySite
from flightmode.model.web.entry_controller_settings import DIRECTORY, EntrySettings
from flightmode.parts.drills.fault.runner_client import local_fault_client
from flightmode.parts.entry.floating.announcer import AnycastAnnouncer, load_anycast_hook
from flightmode.parts.entry.haproxy.accepted_config import PROGRAM, EntryStateDir
from flightmode.parts.entry.haproxy.access_log import AccessLogCollector
from flightmode.parts.entry.haproxy.controller import EntryController
from flightmode.parts.entry.haproxy.drill_fault_relay import DrillFaultRelay
from flightmode.parts.entry.haproxy.master_socket import HaproxyMaster
from flightmode.parts.entry.haproxy.planner import SITE, HaproxyPlanner
from flightmode.parts.entry.haproxy.provisioned_files import (
    hashed_file_name,
    read_certificate,
    read_provisioned_files,
    read_settings,
)
from flightmode.parts.entry.haproxy.rules.config import plan_marker_backend
from flightmode.path_exists import path_exists
from flightmode.process.background_tasks import start_reported_task
from flightmode.process.systemd_watchdog import feed_watchdog
from flightmode.signals import reset_signals

CHECK_S: Final = 30.0


def load_entry_settings(directory: Path) -> EntrySettings:
    """Return the shipped settings.  If they are damaged, the installed entry uses its last ones."""
    try:
        return read_settings(directory)
    except EntryFilesUnusable:
        usual = Path(EntrySettings("", EntrySite((), ()), ()).state_dir)
        plan = EntryStateDir(usual).load_plan() if directory == Path(DIRECTORY) else None
        if plan is None:
            raise
        return plan.setup.settings


async def prepare_haproxy_config(directory: Path, program: str = PROGRAM) -> list[str]:
    """Leave a configuration with which HAProxy starts, and return what was left out of it.

    Raises EntryError if there is none.
    """
    state, clock = (EntryStateDir(Path(load_entry_settings(directory).state_dir), program), SystemClock())
    async with state.hold_lock():
        _, problems = await HaproxyPlanner(directory, state, clock.now_s, clock.wall_s).update_plan(None)
        if problems and not path_exists(state.config):
            raise HaproxyRefuses("; ".join(problems))
        if problems:
            await state.validate_config()
    return problems


async def wait_for_haproxy_config(directory: Path, within_s: float = CHECK_S) -> None:
    """Wait until the running HAProxy has what the directory asks for.  Raises EntryError.

    It writes nothing, so root may run it.
    """
    setup = read_provisioned_files(directory).setup
    is_own = setup.settings.site.has_own_certificate
    certificate = hashed_file_name(SITE, read_certificate(directory)) if is_own else None
    state, master = (EntryStateDir(Path(setup.settings.state_dir)), HaproxyMaster(Path(setup.settings.run_dir)))
    clock = SystemClock()
    ends_s = clock.now_s() + within_s
    while True:
        try:
            rows, plan = (await master.read_worker_stats()).current.rows, state.load_plan()
        except HaproxySilent:
            if clock.now_s() >= ends_s:
                raise
        else:
            is_loaded = plan is not None and plan.setup == setup and plan_marker_backend(plan) in rows
            if plan and is_loaded and certificate in (None, plan.certificate):
                return
            if clock.now_s() >= ends_s:
                why = state.read_problem() or f"the controller has not loaded them in {within_s:g} s"
                raise HaproxyRefuses(f"HAProxy runs without the files in {directory}: {why}")
        await asyncio.sleep(0.2)


async def run_controller(directory: Path, program: str = PROGRAM) -> None:
    """Run the controller until SIGTERM or SIGINT."""
    settings, clock = load_entry_settings(directory), SystemClock()
    state = EntryStateDir(Path(settings.state_dir), program)
    controller = EntryController(directory, settings, state, clock.now_s, clock.wall_s)
    if (hook := load_anycast_hook(settings, directory)) is not None:
        controller.observers.append(AnycastAnnouncer(hook, clock.now_s, controller.wake).update_route)
    fault = DrillFaultRelay(local_fault_client(), clock.now_s, controller.wake)
    controller.observers.append(lambda report, _site, _: fault.relay_and_report(report, controller.orders))
    access_log = AccessLogCollector(settings, clock.now_s, clock.wall_s)
    controller.observers.append(access_log.observe_report)
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(log_uncaught_error)
    running = asyncio.create_task(controller.run())
    beside = [start_reported_task(access_log.run())]
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, running.cancel)
    with feed_watchdog(), suppress(asyncio.CancelledError):
        try:
            await running
        finally:
            for task in beside:
                task.cancel()
            await asyncio.wait(beside)


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line, and return its exit status."""
    parser = argparse.ArgumentParser(prog="python -m flightmode.daemon.entry")
    parser.add_argument("directory", type=Path, help="the directory with settings.json")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--prepare", action="store_true", help="write HAProxy's configuration")
    mode.add_argument("--check", action="store_true", help="wait until HAProxy has loaded it")
    parser.add_argument("--haproxy", default=PROGRAM, help="the program that judges it")
    asked = parser.parse_args(argv)
    configure_json_logging()
    try:
        if asked.prepare:
            for problem in asyncio.run(prepare_haproxy_config(asked.directory, asked.haproxy)):
                print(f"HAProxy starts, but {problem}", file=sys.stderr)
        elif asked.check:
            asyncio.run(wait_for_haproxy_config(asked.directory))
        else:
            asyncio.run(run_controller(asked.directory, asked.haproxy))
    except (EntryError, OSError) as raised:
        wrong = raised if isinstance(raised, EntryError) else EntryFilesUnusable(str(raised))
        print(f"{wrong}\nNext: {wrong.hint_text}", file=sys.stderr)
        return wrong.exit_status
    return 0


if __name__ == "__main__":
    reset_signals()
    sys.exit(main())
