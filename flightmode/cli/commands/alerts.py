"""`flightmode alerts` and `flightmode ack`: list alerts, and acknowledge them."""

import asyncio
from collections.abc import Iterator
from typing import Annotated, Any

import typer
from rich.text import Text

from flightmode.cli.options import AsJson, ConfigPath, TlsDirectory
from flightmode.cli.output import format_time, out, print_json
from flightmode.cli.terminal import HangingText
from flightmode.model.cluster.old_sentences import says_customers_are_fine
from flightmode.operations.clients.choose_best_status import fetch_alerts
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir
from flightmode.operations.preflight_fly_land import alert_ended_s

_STYLE = {"alarm": "bold red", "warning": "yellow", "news": "dim"}


def alerts(
    every: Annotated[bool, typer.Option("--all", help="Also show resolved alerts.")] = False,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    json: AsJson = False,
) -> None:
    """Show the current alerts, and who has acknowledged them.

    Exit status: 0 no unacknowledged alarm; 1 an alarm is unacknowledged.
    """
    cluster_dir = load_cluster_dir(config)

    async def look() -> dict[str, Any]:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(tls, None)) as cluster:
            return await fetch_alerts(cluster)

    found = asyncio.run(look())
    current = [each for each in found["alerts"] if each["cleared_wall_s"] is None]
    shown = found["alerts"] if every else current
    if json:
        print_json({**found, "alerts": shown})
    else:
        _print_alerts(found, shown)
    if any(each["level"] == "alarm" and not each["acknowledged_by"] for each in current):
        raise typer.Exit(1)


def _render_alert_heading(each: dict[str, Any]) -> Text:
    line = Text(f"{each['id']:>4}  ", style="bold")
    line.append(f"{each['level']:<8}", style=_STYLE[each["level"]])
    began = format_time(each.get("began_wall_s", each["raised_wall_s"]))
    part = "  part of another alert" if each.get("held") else ""
    return line.append(f"{began}  {each['code']}{part}", "not bold")


def _describe_alert(each: dict[str, Any]) -> Iterator[str]:
    """Describe an alert.  The book may be old, so only `status` says that customers are fine."""
    until_s, by = alert_ended_s(each), each["acknowledged_by"]
    if until_s is not None:
        if each.get("outage"):
            yield each["outage"]
        state = "Ended at" if each["cleared_wall_s"] is not None else "Last seen at"
        yield f"{state} {format_time(until_s)}. It said:"
    elif each["customers"] and not says_customers_are_fine(each["customers"], each.get("reassures")):
        yield each["customers"]
    yield each["cause"]
    yield from (f"- {cause}" for cause in each.get("causes", ()))
    if by:
        yield f"{by} {'is taking' if until_s is None else 'took'} care of it"
    elif until_s is None:
        yield f"type: {each['command']}"


def _print_alerts(found: dict[str, Any], shown: list[dict[str, Any]]) -> None:
    for each in shown:
        out.print(_render_alert_heading(each))
        for line in _describe_alert(each):
            out.print(HangingText(Text(f"{'':6}{line}"), 8))
    if not found["people"]:
        out.print("nobody gets alerts yet: flightmode people add owner")
    elif not found["heard"]:
        out.print("no steward is checking for alerts: systemctl status flightmode-steward")
    elif not shown:
        out.print(Text("no alert", style="green"))


def ack(
    alert: Annotated[str, typer.Argument(help="The alert's id, like A7, or its code.")],
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    json: AsJson = False,
) -> None:
    """Acknowledge an alarm, which stops its escalation to other people.

    If the problem persists, the alarm repeats within a week, or after a day if it is urgent.
    """
    cluster_dir = load_cluster_dir(config)

    async def go() -> dict[str, Any]:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(tls, None)) as cluster:
            done: dict[str, Any] = (await cluster.post("/alerts/acknowledge", {"alert": alert})).body
            return done

    done = asyncio.run(go())
    if json:
        print_json(done)
    else:
        out.print(f"{done['id']} is acknowledged: nobody else is called")
