"""Asks OpenSSH what ~/.ssh/config makes of a destination."""

import os
import pwd
import re
import socket
import subprocess
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from flightmode.errors import KeyUnusable
from flightmode.model.hosts.api_and_ssh_address import canonical_host
from flightmode.shell_template import sh

_WITHIN_S = 30.0
"""`Match exec` runs the user's programs, and `CanonicalizeHostname` asks the DNS."""


@dataclass(frozen=True, slots=True)
class SshDestination:
    """Where `ssh` would log in, and as whom."""

    hostname: str
    user: str
    port: int


def resolve_destination(text: str) -> SshDestination:
    """Return what `ssh` makes of [USER@]HOST, without connecting.  Raises KeyUnusable."""
    said = read_ssh_settings(text)
    return SshDestination(said["hostname"][0], said["user"][0], int(said["port"][0]))


def read_ssh_settings(text: str, options: Sequence[str] = ()) -> dict[str, list[str]]:
    """Return the values of each setting, by its name in lower case.  Raises KeyUnusable."""
    return _ask_ssh(text, *options)[0]


def find_configured_user(host: str) -> str | None:
    """Return the `User` that ~/.ssh/config gives the host, if any.  Raises KeyUnusable.

    Without one, `ssh -G` prints the local user.  A last default of our own tells the two cases apart.
    """
    said, log = _ask_ssh(host, "-v")
    user = said["user"][0]
    if user != pwd.getpwuid(os.getuid()).pw_name:
        return user
    first = re.search(r"Reading configuration data ([^\r\n]+)", log)
    if first is None or not os.path.isfile(first[1]):
        return None
    with tempfile.NamedTemporaryFile(buffering=0) as probe:
        probe.write(Path(first[1]).read_bytes() + f"\nHost *\nUser not-{os.getuid()}\n".encode())
        return user if read_ssh_settings(host, ("-F", probe.name))["user"] == [user] else None


@cache
def is_alias_of(alias: str, host: str) -> bool:
    """Whether `ssh ALIAS` is known to lead to that host.

    A command asks once.  Each look blocks the event loop, and another answer would open a second connection.
    """
    try:
        hostname = canonical_host(resolve_destination(alias).hostname)
    except KeyUnusable:
        return False
    wanted = canonical_host(host)
    return hostname == wanted or (hostname != alias.lower() and wanted in list_addresses(hostname))


def list_addresses(hostname: str) -> list[str]:
    """Return the IP addresses of a name or an address.  Empty if this computer finds none."""
    try:
        return sorted({canonical_host(str(each[4][0])) for each in socket.getaddrinfo(hostname, None)})
    except OSError, UnicodeError:
        return []


def _ask_ssh(text: str, *options: str) -> tuple[dict[str, list[str]], str]:
    """Also return what `ssh` has logged."""
    argv = ["ssh", "-G", "-T", *options, "--", text]
    try:
        done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, timeout=_WITHIN_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as wrong:
        raise KeyUnusable(f"OpenSSH's `ssh` can't be run: {wrong}", hint="ssh -V") from None
    said = dict[str, list[str]]()
    for line in done.stdout.decode(errors="replace").splitlines():
        name, _, value = line.partition(" ")
        said.setdefault(name, []).append(value)
    if done.returncode != 0 or not said.keys() >= {"hostname", "user", "port"}:
        why = " ".join(done.stderr.decode(errors="replace").split())
        raise KeyUnusable(f"~/.ssh/config can't be used for {text}: {why}", hint=sh(t"ssh -G {text}"))
    return said, os.fsdecode(done.stderr)
