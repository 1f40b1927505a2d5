"""Clients of the cache on one machine, which never retry."""

import shlex
from collections.abc import Iterator
from contextlib import contextmanager

from flightmode.model.app import cache
from flightmode.parts.cache.provision.credentials import account_password
from tests.hosts.machines import Founder

_UNIT = "cache-load"
_STOP, _LOG = f"/run/{_UNIT}.stop", f"/run/{_UNIT}.log"
_PROGRAM = """
import os, socket, sys, time
password, stop = sys.argv[1:]
def ask(link, command):
    link.write(command.encode() + bytes((13, 10)))
    link.flush()
    said = link.readline().decode().strip()
    if not said.startswith(("+", ":")):
        raise OSError(said or "closed")
def log_in():
    link = socket.create_connection(("127.0.0.1", 6379), 30).makefile("rwb")
    ask(link, "AUTH " + password)
    return link
stays, rounds = None, 0
while not os.path.exists(stop):
    try:
        stays = stays or log_in()
        ask(stays, "INCR stays")
        with log_in() as newcomer:
            ask(newcomer, "INCR newcomer")
        rounds += 1
    except OSError as failure:
        print(time.strftime("%H:%M:%S"), repr(failure), flush=True)
        stays = None
    time.sleep(0.5)
print(rounds)
"""


@contextmanager
def use_cache(me: Founder, machine: str) -> Iterator[list[str]]:
    """One client stays, and others come and go.  Afterwards the list has their errors."""
    words = ["systemd-run", "--quiet", "--collect", f"--unit={_UNIT}"]
    words += [f"--property=Standard{each}=append:{_LOG}" for each in ("Output", "Error")]
    words += ["/usr/bin/python3", "-c", _PROGRAM, account_password(me.home, cache.APP), _STOP]
    me.hosts.ssh(machine, f"rm -f {_STOP} {_LOG}; {shlex.join(words)}")
    errors: list[str] = []
    yield errors
    wait = f"while systemctl is-active --quiet {_UNIT}; do sleep 0.2; done"
    *failures, rounds = me.hosts.ssh(machine, f"touch {_STOP}; {wait}; cat {_LOG}").splitlines()
    print(f"the cache on {machine}: {rounds} rounds, errors: {failures}")
    assert int(rounds) > 0
    errors += failures
