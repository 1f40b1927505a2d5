"""`flightmode people`: who gets alerts, and whether they can be reached."""

import asyncio
import select
import sys
from collections.abc import Iterable
from typing import Annotated, Any, Final

import typer

from flightmode.cli.options import AsJson, ConfigPath, TlsDirectory
from flightmode.cli.output import err, out, print_json
from flightmode.errors import ButtonBroken, RequestUnfinished
from flightmode.model.text.pasted_values import clean_alert_address
from flightmode.operations.alert_recipients import (
    add_person,
    build_person,
    find_broken_bot_buttons,
    hand_over_to_deputy,
    redacted_addresses,
    remove_person,
    render_deputy_guide,
    send_test_alert,
    send_test_message,
)
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.shell_template import sh

people = typer.Typer(name="people", help="Choose who gets alerts, and how.", no_args_is_help=True)

Key = Annotated[str, typer.Argument(help="A short name: owner, anna.", metavar="WHO")]
_MUTE_S: Final = 20.0
"""How long `people test` waits for Enter.  It then goes on, so that a script with a terminal doesn't hang."""


@people.callback()
def _people_group() -> None:
    """Choose who gets alerts, and how.

    The first person in flightmode.toml is called first. After a change, `flightmode provision`
    applies it to the nodes, and `flightmode people test` checks that alerts arrive.
    """


@people.command()
def add(
    who: Key,
    address: Annotated[
        list[str] | None,
        typer.Option(
            "--address",
            "-a",
            help="Where alerts go. May be repeated: the first address that works is used. "
            "ntfy://SECRET-WORD, tgram://BOT-TOKEN/CHAT and pover://USER@TOKEN have a button to "
            "acknowledge an alarm; mailto:// and all other Apprise addresses work too.",
        ),
    ] = None,
    name: Annotated[str, typer.Option("--name", help="The name in messages and the history.")] = "",
    deputy: Annotated[
        bool, typer.Option("--deputy", help="Alert this person first during a flight. The name `deputy` implies it.")
    ] = False,
    greeting: Annotated[bool, typer.Option(help="Send a short message to each address now.")] = True,
    config: ConfigPath = DEFAULT_CONFIG,
    json: AsJson = False,
) -> None:
    """Add an alert recipient, or change their addresses.

    Without --address, the command prompts for one, so that no token ends up in your shell history. Addresses are
    kept in secrets/ next to flightmode.toml, never in the file itself.
    """
    cluster_dir = load_cluster_dir(config)
    deputy = deputy or who == "deputy"
    person = build_person(name, deputy=deputy)
    addresses = [clean_alert_address(each) for each in address or _prompt_for_address()]
    was_deputy = who in cluster_dir.config.people and cluster_dir.config.people[who].deputy
    add_person(cluster_dir, who, person, addresses)
    greeted = asyncio.run(send_test_message(cluster_dir.config.cluster.name, addresses)) if greeting else ()
    if greeting:
        _warn_of_broken_buttons(load_cluster_dir(config), [who])
    given = hand_over_to_deputy(cluster_dir, who) if deputy else None
    if json:
        file = None if given is None else {"path": str(given[0]), "password": given[1]}
        print_json({"who": who, "greeted": list(greeted), "deputy": file})
        return
    for label in greeted:
        out.print(f"a message is on its way via {label}")
    if any(label.lower().startswith("mailto") for label in greeted):
        out.print("This machine sent that mail, but hosting providers often block the ports for mail.")
        out.print("After `provision`, `flightmode people test` names a port that the nodes can't reach.")
    if given is not None:
        out.print(render_deputy_guide(cluster_dir, name or who, *given))
    if given is not None and was_deputy:
        out.print(f"The earlier files of {who} still work. If one is lost, first type:")
        out.print(sh(t"  flightmode people remove {who}"))
    alerts = load_cluster_dir(config).config.alerts
    out.print(f"Slow alarms ring from 09:00 to 21:00 in the time zone {alerts.time_zone} (alerts.time_zone).")
    if "time_zone" not in alerts.model_fields_set:
        out.print('Set alerts.time_zone in flightmode.toml to yours, like "Europe/Berlin".')
    out.print(f"now apply it to the nodes: {sh(t'flightmode provision --config {cluster_dir.path}')}")


def _warn_of_broken_buttons(cluster_dir: ClusterDir, who: Iterable[str]) -> None:
    for problem in asyncio.run(find_broken_bot_buttons(cluster_dir, who)).values():
        err.print(f"warning: {problem}. The link in each alarm still works.")
        err.print(f"  type: flightmode explain {ButtonBroken.code}")


def _prompt_for_address() -> list[str]:
    answer = typer.prompt("Address, like ntfy://some-long-secret-word", err=True, hide_input=True)
    return [answer]


@people.command("list")
def listed(config: ConfigPath = DEFAULT_CONFIG, json: AsJson = False) -> None:
    """List the alert recipients in escalation order, with their tokens hidden."""
    cluster_dir = load_cluster_dir(config)
    people = cluster_dir.config.people
    by = {key: redacted_addresses(cluster_dir, key) for key in people}
    if json:
        told = [{"who": key, **each.model_dump(), "by": by[key]} for key, each in people.items()]
        print_json(told)
        return
    for key, each in people.items():
        deputy = ", deputy" if each.deputy else ""
        labels = ", ".join(by[key]) or "no address on this machine"
        out.print(f"{key}: {each.name or key}{deputy}: {labels}")
    if not people:
        out.print("nobody gets alerts yet: flightmode people add owner")


@people.command()
def remove(who: Key, config: ConfigPath = DEFAULT_CONFIG, json: AsJson = False) -> None:
    """Stop alerting a person, and revoke their links and their access file for /desk.

    It takes effect on each node when `flightmode provision` reaches that node. If you add the person again, they
    get a new file, and the old one stays revoked.
    """
    cluster_dir = load_cluster_dir(config)
    remove_person(cluster_dir, who)
    command = sh(t"flightmode provision --config {cluster_dir.path}")
    if json:
        print_json({"removed": who, "shut_out": False, "next": command})
        return
    out.print(f"{who} is removed from flightmode.toml, but is not shut out yet.")
    out.print("Each node admits their file and their links until `provision` has updated it.")
    out.print("During a flight, add --during-flight.")
    out.print(f"now apply it to the nodes: {command}")


@people.command("test")
def tested(
    wait: Annotated[
        float, typer.Option("--wait", metavar="SECONDS", help="Seconds to wait for everybody's answer.", min=0)
    ] = 600.0,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    json: AsJson = False,
) -> None:
    """Send everybody a test alarm, and wait until they acknowledge it.

    Mute and lock your phone first, because a real alarm must still wake you. `flightmode preflight` requires an
    answer from each person within the last month.
    Exit status: 0 everybody has answered; 75 somebody has not.
    """
    cluster_dir = load_cluster_dir(config)
    _warn_of_broken_buttons(cluster_dir, cluster_dir.config.people)
    if cluster_dir.config.people:
        _ask_for_muted_phone(can_wait=not json and sys.stdin.isatty() and sys.stderr.isatty())

    async def go() -> list[dict[str, Any]]:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(tls, None)) as cluster:
            return await send_test_alert(cluster, wait, lambda who: err.print(f"{who} has answered"), err.print)

    answers = asyncio.run(go())
    if json:
        print_json(answers)
    silent = [each["who"] for each in answers if not each["answered"]]
    if silent:
        text = f"no answer from {', '.join(silent)}: is the address right, and the phone at hand?"
        raise RequestUnfinished(text, hint="flightmode people list")
    if not json:
        out.print("everybody can be reached")


def _ask_for_muted_phone(*, can_wait: bool) -> None:
    err.print("Mute and lock your phone, as at night. The test alarm must ring all the same.")
    err.print("If it stays silent, type: flightmode explain muted-phones")
    if can_wait:
        err.print(f"Press Enter to send it, or wait {_MUTE_S:.0f} seconds.")
        if select.select([sys.stdin], [], [], _MUTE_S)[0]:
            sys.stdin.readline()
