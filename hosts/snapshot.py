"""Saves the disks of a lab's hosts, so that a later lab can start from them.

Certificates and etcd's data name the hosts' addresses.  So a snapshot fits only a lab with the same run number.
"""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from hosts.commands import run
from hosts.lab import Hosts

RUN_NUMBER = 0
"""Labs that use snapshots ask for this number.  If it is taken, they get the next one, with its own snapshot."""


def save_disks(hosts: Hosts, names: Sequence[str], snapshot: Path) -> None:
    """Power these hosts off cleanly, and copy what they have written into the new folder `snapshot`."""
    machines = [hosts.machines[name] for name in names]
    with ThreadPoolExecutor(len(machines)) as threads:
        list(threads.map(lambda each: each.shut_down(), machines))
    snapshot.mkdir(parents=True)
    for each in machines:
        run("cp", "-a", str(each.written), str(snapshot / each.name))


def load_disks(hosts: Hosts, snapshot: Path) -> None:
    """Replace each host that the snapshot has, and boot it."""
    for saved in snapshot.iterdir():
        hosts.replace(saved.name, saved)
    hosts.boot()
