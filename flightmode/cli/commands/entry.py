"""`flightmode entry`, `drain`, `undrain` and `maintenance`: the way in for web traffic."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import asdict
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from flightmode.cli.entry_report import entry_json, render_entry_status
from flightmode.cli.options import AsJson, ConfigPath, DuringFlight, TlsDirectory
from flightmode.cli.output import err, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.errors import EntryUnfinished, NoEntry
from flightmode.operations.checks.flight_guard import require_no_flight
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir
from flightmode.parts.entry.checks.readiness import wait_until_ready
from flightmode.parts.entry.drain import commands as drain_commands
from flightmode.parts.entry.state.node_requests import fetch_overview
from flightmode.shell_template import sh

Machine = Annotated[str, typer.Argument(help="A machine that runs the application.", metavar="MACHINE")]
Within = Annotated[int, typer.Option("--within", metavar="SECONDS", help="How long to wait.", min=0)]


class MaintenanceSwitch(StrEnum):
    """The argument of `maintenance`."""

    ON = "on"
    OFF = "off"


def entry(
    wait: Annotated[
        bool,
        typer.Option(
            "--wait",
            help="Wait until every machine is healthy, in DNS, and has a certificate, and the public URL works.",
        ),
    ] = False,
    skip_fetch: Annotated[
        bool,
        typer.Option("--skip-fetch", help="With --wait, skip the public URL. For a computer that can't reach it."),
    ] = False,
    within: Within = 600,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    json: AsJson = False,
) -> None:
    """Show how web traffic reaches your application: machines, DNS and the certificate.

    Exit status: 0 a node answered, and with --wait all is ready; 75 not ready in time; 69 no node
    answers; 78 there is no web entry.
    """
    if wait:
        # Imported here, because no other verb needs dnspython.
        from flightmode.parts.entry.checks.public_url import list_public_url_problems

        report = make_progress_printer(json=json, words=err)
        fetch_site = None if skip_fetch else partial(list_public_url_problems, load_cluster_dir(config))
        waited = _run_entry_action(config, tls, lambda cluster: wait_until_ready(cluster, fetch_site, within, report))
        if waited.left:
            raise EntryUnfinished(f"the web entry is not ready after {within} s:{waited.pending_text}")
    seen = waited.seen if wait else _run_entry_action(config, tls, fetch_overview)
    if json:
        print_json(entry_json(seen))
    else:
        out.print(render_entry_status(seen))


def drain(
    machine: Machine,
    app_only: Annotated[bool, typer.Option("--app-only", help="Keep its address in DNS. Enough for a deploy.")] = False,
    within: Annotated[
        int | None,
        typer.Option(
            "--within", metavar="SECONDS", help="How long to wait. Default: 180, the DNS changes, and the TTL.", min=0
        ),
    ] = None,
    during_flight: DuringFlight = False,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    json: AsJson = False,
) -> None:
    """Stop sending web requests to a machine, and wait until it is idle.

    In-flight requests complete. The machine's address is removed from DNS, and the command waits for the TTL. The
    drain lasts until `flightmode undrain`, even after a reboot or a timeout. The last machine in service can't be
    drained.
    Exit status: 0 confirmed idle; 75 timed out; 1 somebody ended the drain; 64 wrong name, or during a flight; 69
    refused, or no node answers; 78 there is no web entry.
    """
    report = make_progress_printer(json=json, words=err)

    def act(cluster: ClusterClient) -> Awaitable[drain_commands.EntryChangeResult]:
        return drain_commands.drain_machine(cluster, machine, app_only=app_only, within_s=within, report=report)

    done = _run_entry_action(config, tls, act, is_guarded=not during_flight)
    what = f"the application on {machine}" if app_only else machine
    text = f"{what} is quiet; to bring it back: {sh(t'flightmode undrain {machine}')}"
    _print_result(done, text, {"machine": machine, "drained": True, "app_only": app_only}, json=json)


def undrain(
    machine: Machine,
    within: Annotated[
        int | None,
        typer.Option("--within", metavar="SECONDS", help="How long to wait. Default: 180 and the DNS changes.", min=0),
    ] = None,
    during_flight: DuringFlight = False,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    json: AsJson = False,
) -> None:
    """End a drain, and wait until the machine gets web requests again.

    Its application must pass the health check, and its address must be back in DNS.
    Exit status: 0 back in service; 75 timed out; 1 somebody drained it again; 64 wrong name, or during a flight; 69
    no node answers; 78 there is no web entry.
    """
    report = make_progress_printer(json=json, words=err)

    def act(cluster: ClusterClient) -> Awaitable[drain_commands.EntryChangeResult]:
        return drain_commands.undrain_machine(cluster, machine, within_s=within, report=report)

    done = _run_entry_action(config, tls, act, is_guarded=not during_flight)
    _print_result(done, f"{machine} is no longer drained", {"machine": machine, "drained": False}, json=json)


def maintenance(
    switch: Annotated[
        MaintenanceSwitch, typer.Argument(metavar="on|off", case_sensitive=False, help="Whether to show the page.")
    ],
    within: Within = 60,
    during_flight: DuringFlight = False,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    json: AsJson = False,
) -> None:
    """Turn the maintenance page on or off.

    In-flight requests are not interrupted. The health check and certificate renewals still work.
    Exit status: 0 all running entries applied it; 75 timed out; 1 somebody changed it meanwhile; 64 refused during
    a flight; 69 no node answers; 78 there is no web entry.
    """
    report, on = make_progress_printer(json=json, words=err), switch is MaintenanceSwitch.ON

    def act(cluster: ClusterClient) -> Awaitable[drain_commands.EntryChangeResult]:
        return drain_commands.set_maintenance(cluster, on=on, within_s=within, report=report)

    done = _run_entry_action(config, tls, act, is_guarded=not during_flight)
    text = "maintenance is on; to end it: flightmode maintenance off" if on else "maintenance is off"
    _print_result(done, text, {"maintenance": on}, json=json)


def _run_entry_action[T](
    config: Path, tls: Path | None, act: Callable[[ClusterClient], Awaitable[T]], *, is_guarded: bool = False
) -> T:
    cluster_dir = load_cluster_dir(config)
    if not cluster_dir.config.entry.domains:
        raise NoEntry(f"{config} has no domains in [entry], so there is no web entry")

    async def go() -> T:
        await require_no_flight(cluster_dir, during_flight=not is_guarded, tls=tls, during_drill=True)
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(tls, None)) as cluster:
            return await act(cluster)

    return asyncio.run(go())


def _print_result(done: drain_commands.EntryChangeResult, text: str, keys: dict[str, object], *, json: bool) -> None:
    if json:
        print_json(keys | asdict(done))
        return
    for line in (text, *done.notes):
        out.print(line)
