"""Manages the people who get alerts: their entries in flightmode.toml, and their addresses."""

import asyncio
import re
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from flightmode.alerts.channels.build_channels import build_channel, build_target_channels
from flightmode.alerts.channels.port import Notification
from flightmode.alerts.channels.telegram import Telegram
from flightmode.alerts.secret_names import addresses_secret_name
from flightmode.config import parse_config
from flightmode.config.derived.derived_values import api_url
from flightmode.config.people import Person
from flightmode.config.rules.job_and_drill_rules import list_time_zones
from flightmode.config.string_patterns import NAME
from flightmode.config.text.cli_options import section_from_cli_options
from flightmode.config.text.edit import remove_person_table, set_alert_time_zone, set_person_table
from flightmode.errors import AddressWrong, ButtonBroken, FlightmodeError, NodeUnreachable, NotDelivered, RequestWrong
from flightmode.operations.backups.parse_time import local_zone_name
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.clients.choose_best_status import fetch_alerts
from flightmode.operations.local.cluster_dir import ClusterDir, read_config_text
from flightmode.pki.deputy_certificate_allowlist import DeputyAdmission, read_admissions, write_admissions
from flightmode.pki.deputy_certificates import issue_deputy_certificate
from flightmode.pki.private_files import make_private_directory, read_private_text, replace_file_text, write_private
from flightmode.process import durable_write

_POLL_S = 1.0

_AT_THE_WITNESS: Final = """ (only to look, and for "I'm on it")"""
_HALF_PAGE: Final = """
For {name}. Send the file {path}
and its password through two different channels.

  1. Open the file on your phone or computer. The password is {password}
  2. Open {url} and choose the certificate "Flightmode".
     Your browser may warn about an unknown certificate authority. That is
     expected.
  3. Look at the colour of the first line.
     Green:  customers are served, and no alert is open.
     Yellow: something is unknown or needs attention. Read on, tell the owner.
     Red:    requests fail or hang, an alarm is open, or the page is offline.
  4. If your phone rang, press "I'm on it", so that nobody else is called.
  5. Read "What is wrong". Follow it, or call somebody who can.
     If the page offers "Give first aid", try that first.
     "Let the standby take over" loses no data. It helps if the primary's
     machine is the problem, and not if the application or its proxy is.
  6. If the application or a worker hangs, restart it under "Releases". If the
     trouble began with the last deploy, press "Go back one release" there.
  7. If customers complain, believe them, even if the line is green.
  8. If the page does not open, try another node:
{others}
"""


def build_person(name: str, *, deputy: bool) -> Person:
    """Build a person from the options of `people add`.  Raises RequestWrong."""
    return section_from_cli_options(Person, "flightmode people add --help", name=name, deputy=deputy)


def add_person(cluster_dir: ClusterDir, key: str, person: Person, addresses: Sequence[str]) -> None:
    """Add a person, or change how they are reached.  `flightmode provision` brings it to the nodes.

    A file without `alerts.time_zone` gets this machine's zone.
    Nothing is written unless all of it is right.  Raises AddressWrong, RequestWrong, ConfigInvalid.
    """
    if re.fullmatch(NAME, key) is None:
        raise RequestWrong(f"{key!r} is not a valid name: use lower-case letters, digits, - and _")
    if not addresses:
        text = f"{key} needs an address for alerts: --address ntfy://some-long-secret-word"
        raise AddressWrong(text)
    for number, address in enumerate(addresses, start=1):
        if not address.strip().isprintable():
            # The address is a secret, so the message must not quote it.
            text = f"address {number} contains a line break or another unprintable character"
            raise AddressWrong(f"{text}: give each address with its own --address")
        build_channel(address)
    changed = set_person_table(read_config_text(cluster_dir.path), key, person)
    if "time_zone" not in cluster_dir.config.alerts.model_fields_set and (zone := _guess_owner_zone()):
        changed = set_alert_time_zone(changed, zone)
    parse_config(changed, base=cluster_dir.home, name=str(cluster_dir.path))
    secrets, before = _secrets_dir(cluster_dir), cluster_dir.config.people.get(key, Person())
    if person.deputy and not before.deputy:
        # Start with an empty list, so that no file from an earlier time as deputy counts again.
        admitted = read_admissions(secrets)
        fresh = replace(admitted.get(key, DeputyAdmission()), fingerprints=())
        write_admissions(secrets, admitted | {key: fresh})
    make_private_directory(secrets)
    write_private(secrets / addresses_secret_name(key), "".join(f"{each.strip()}\n" for each in addresses))
    replace_file_text(cluster_dir.path, changed)


def _guess_owner_zone() -> str | None:
    """Return this machine's time zone.  Servers and containers have UTC, which says nothing of their owner."""
    zone = local_zone_name() or "UTC"
    return zone if not zone.endswith("UTC") and zone in list_time_zones() else None


def hand_over_to_deputy(cluster_dir: ClusterDir, key: str) -> tuple[Path, str]:
    """Issue a browser certificate for a deputy, and return its file and its password.

    Their earlier files stay valid.  Raises FileMissing if the cluster's CAs are not here.
    """
    given, admitted = (
        issue_deputy_certificate(cluster_dir.home, key),
        read_admissions(_secrets_dir(cluster_dir)),
    )
    # A deputy from release 0.1 has no entry.  One would shut out the file that they already use.
    if key in admitted:
        more = (*admitted[key].fingerprints, given.fingerprint)
        admitted[key] = replace(admitted[key], fingerprints=more)
        write_admissions(_secrets_dir(cluster_dir), admitted)
    path = _certificate_path(cluster_dir, key)
    make_private_directory(path.parent)
    write_private(path, given.content)
    return path, given.password


def _secrets_dir(cluster_dir: ClusterDir) -> Path:
    return cluster_dir.home / "secrets"


def _certificate_path(cluster_dir: ClusterDir, key: str) -> Path:
    return cluster_dir.home / "people" / f"{key}.p12"


def render_deputy_guide(cluster_dir: ClusterDir, name: str, path: Path, password: str) -> str:
    """Return the short instructions for a deputy who is no expert."""
    nodes = cluster_dir.config.nodes
    notes = {name: _AT_THE_WITNESS * (node.kind == "witness") for name, node in nodes.items()}
    witness_last = sorted(nodes, key=notes.__getitem__)
    url, *rest = (f"{api_url(cluster_dir.config, node)}/desk{notes[node]}" for node in witness_last)
    others = "\n".join(f"     {each}" for each in rest)
    return _HALF_PAGE.format(name=name, path=path, password=password, url=url, others=others)


def remove_person(cluster_dir: ClusterDir, key: str) -> None:
    """Remove a person and their addresses, and void their certificates and links for good.

    A node shuts them out once `flightmode provision` has reached it.
    Raises RequestWrong if there is no such person.
    """
    if key not in cluster_dir.config.people:
        names = ", ".join(cluster_dir.config.people) or "nobody"
        raise RequestWrong(f"there is no {key!r} in [people]; it lists {names}")
    secrets, changed = _secrets_dir(cluster_dir), remove_person_table(read_config_text(cluster_dir.path), key)
    write_admissions(secrets, read_admissions(secrets) | {key: DeputyAdmission((), time.time())})
    replace_file_text(cluster_dir.path, changed)
    for directory in (secrets, *cluster_dir.home.glob("nodes/*/secrets")):
        durable_write.remove_file(directory / addresses_secret_name(key))
    durable_write.remove_file(_certificate_path(cluster_dir, key))


def addresses_of(cluster_dir: ClusterDir, key: str) -> Sequence[str]:
    """Return a person's addresses as written, or none if this machine doesn't have them."""
    path = _secrets_dir(cluster_dir) / addresses_secret_name(key)
    return read_private_text(path).splitlines() if path.exists() else ()


async def send_test_message(cluster: str, addresses: Sequence[str]) -> Sequence[str]:
    """Send a quiet test message to each address from this machine, and return their labels.

    Raises NotDelivered if one fails.
    """
    reached = []
    for one in [target for address in addresses for target in build_target_channels(address)]:
        try:
            text = "Alerts from your database cluster will arrive here."
            await one.send(Notification(f"{cluster}: hello", text))
            reached.append(one.label)
        finally:
            await one.close()
    return reached


async def find_broken_bot_buttons(cluster_dir: ClusterDir, people: Iterable[str]) -> dict[str, str]:
    """Ask each person's Telegram bot whether presses can reach the cluster.  Return why not.

    A person whose addresses can't be read here is left out.  The nodes notice a webhook too.
    """
    found = {}
    for key in people:
        try:
            addresses = [each for each in addresses_of(cluster_dir, key) if "tgram:" in each.lower()]
            bots = [build_target_channels(each)[0] for each in addresses if not each.lstrip().startswith("#")]
        except FlightmodeError, PermissionError:
            continue
        for bot in bots:
            try:
                problem = await bot.find_button_problem() if isinstance(bot, Telegram) else ""
            except NotDelivered as failure:
                problem = f"the Telegram bot can't be checked: {failure.message}"
            finally:
                await bot.close()
            if problem:
                name = cluster_dir.config.people[key].name or key
                found[key] = f"the button of {name} may not work: {problem}"
    return found


async def send_test_alert(
    cluster: ClusterClient, wait_s: float, heard: Callable[[str], None], warn: Callable[[str], None]
) -> list[dict[str, Any]]:
    """Send a test alert, and return who acknowledged it within `wait_s`.

    `warn` gets each reason why a button or an address can't work, once.  Raises RequestWrong if no
    people are configured.
    """
    began = await fetch_alerts(cluster)
    if not began["people"]:
        raise RequestWrong("nobody gets alerts yet", hint="flightmode people add owner")
    before = {each["who"]: each["answered_wall_s"] for each in began["people"]}
    warned = set[str]()
    _warn_of_failed_probes(began["people"], warned, warn)
    await cluster.post("/alerts/test", {})
    until_s = time.monotonic() + wait_s
    answered = set[str]()
    while len(answered) < len(before) and time.monotonic() < until_s:
        await asyncio.sleep(_POLL_S)
        try:
            found = await fetch_alerts(cluster)
        except NodeUnreachable:
            continue
        _warn_of_failed_probes(found["people"], warned, warn)
        for each in found["alerts"]:
            is_open = each["cleared_wall_s"] is None
            if each["code"] == ButtonBroken.code and is_open and each["id"] not in warned:
                warned.add(each["id"])
                warn(f"{each['customers']} {each['cause']} Type: {each['command']}")
        for each in found["people"]:
            who = each["who"]
            if who not in answered and each["answered_wall_s"] not in (None, before.get(who)):
                answered.add(who)
                heard(who)
    return [{"who": who, "answered": who in answered} for who in before]


def _warn_of_failed_probes(people: Iterable[dict[str, Any]], warned: set[str], warn: Callable[[str], None]) -> None:
    """Say what the nodes have found out about the addresses, unless it is in `warned`."""
    for person in people:
        nodes_by_problem: dict[str, list[str]] = {}
        for probe in person.get("probe_problems", ()):
            nodes_by_problem.setdefault(probe["problem"], []).append(probe["node"])
        for problem, nodes in nodes_by_problem.items():
            text = f"warning: {', '.join(sorted(nodes))} could not use an address of {person['who']}: {problem}"
            if text not in warned:
                warned.add(text)
                warn(text)


def redacted_addresses(cluster_dir: ClusterDir, key: str) -> list[str]:
    """Return a person's addresses without their secret parts."""
    labels = []
    for address in addresses_of(cluster_dir, key):
        try:
            labels.append(build_channel(address).label)
        except AddressWrong as wrong:
            labels.append(wrong.message)
    return labels
