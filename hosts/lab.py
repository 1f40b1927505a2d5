"""A lab of hosts: a switch, a route to the outside, and the machines.

The switch and its partitions are the demo's (`flightmode.demo.lab.namespace_lab`).  This module adds
NAT through this machine, in the run's own nftables table, so that hosts reach Debian's packages.
The machine's forwarding setting is restored at the end.
"""

import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from types import MappingProxyType, TracebackType
from typing import Self

from chaos.disks import unmount_all
from flightmode.demo.lab.cgroup import LabCgroups, remove_tree
from flightmode.demo.lab.cleanup_record import LabRunRecord
from flightmode.demo.lab.kill_processes import find_marked_pids, kill_until_none
from flightmode.demo.lab.namespace_lab import LabNetwork, create_network, namespaces_of, pids_in_namespace, tear_down
from flightmode.demo.lab.sweep import remove_dead_runs
from hosts.commands import HostsFailed, run
from hosts.image import image
from hosts.machine import MARK, Disk, Machine
from hosts.virtual_machine import VirtualMachine

_POLL_S = 0.1
_SSH_POLL_S = 0.25

KIND = "hosts"
"""The kind of a run's record."""

FORWARD = Path("/proc/sys/net/ipv4/ip_forward")


class Hosts:
    """Made by `with`; leaving it removes every trace."""

    def __init__(
        self, names: Sequence[str], disks: Mapping[str, Disk] | None = None, number: int | None = None
    ) -> None:
        """`disks`: what each host starts from; by default the bare image.  `number`: the preferred run number."""
        self._names, self._number = tuple(names), number
        self._disks = disks or dict.fromkeys(names, Disk((image(),)))
        self._machines: dict[str, Machine] = {}
        self._without_power: set[str] = set()
        self._forwarded = FORWARD.read_text()
        self._closing = threading.Event()
        self._tender = threading.Thread(target=self._tend, daemon=True)

    @property
    def machines(self) -> Mapping[str, Machine]:
        return MappingProxyType(self._machines)

    @property
    def key(self) -> Path:
        """The private key that opens every host as root."""
        return self._record.scratch_dir / "id_ed25519"

    @property
    def entrance(self) -> str:
        """This machine's own address among them."""
        return self._wiring.entrance

    @property
    def scratch_dir(self) -> Path:
        """A directory of this run."""
        return self._record.scratch_dir

    def __enter__(self) -> Self:
        remove_dead_runs(kinds={KIND: remove})
        self._record = LabRunRecord.claim_free_number(KIND, self._number)
        self._record.hosts = self._names
        self._record.save()
        self._wiring = LabNetwork(self._record.number, self._names)
        self._cgroups = LabCgroups(self._record.run_id, self._names)
        try:
            create_network(self._wiring)
            self._cgroups.create()
            self._route()
            keygen = ("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "flightmode-hosts")
            run(*keygen, "-f", str(self.key))
            for name in self._names:
                self._machines[name] = self._machine(name)
        except BaseException:
            self.close()
            raise
        self._tender.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def _tend(self) -> None:
        while not self._closing.wait(_POLL_S):
            for machine in tuple(self._machines.values()):
                machine.boot_if_it_reboots()

    def _machine(self, name: str, saved: Path | None = None) -> Machine:
        kind = VirtualMachine if self._disks[name].has_kernel else Machine
        made = kind(
            name,
            self._wiring.hosts[name].address,
            self._wiring.namespace_name(name),
            self._disks[name],
            self._record.scratch_dir / name,
            self.key.with_suffix(".pub").read_text(),
            tuple(self._cgroups.command_prefix(name)),
        )
        if saved is not None:
            # Not as a layer: an overlay can't rename a layer's folder, as an agent does with its data.
            made.written.parent.mkdir(parents=True)
            run("cp", "-a", str(saved), str(made.written))
        made.prepare()
        return made

    def boot(self, *names: str) -> None:
        """Power on those (or all), and wait until they can be reached."""
        chosen = [self._machines[name] for name in names or self._names]
        for machine in chosen:
            if machine.name in self._without_power:
                self._without_power.remove(machine.name)
                self.heal(machine.name)
            if not machine.running:
                machine.boot()
        for machine in chosen:
            machine.wait_for_ssh()

    def cut_power(self, *names: str) -> None:
        """Cut the power of the named hosts, or of all, at once.  No peer learns of a closed socket until `boot`."""
        chosen = [self._machines[name] for name in names or self._names]
        for machine in chosen:
            self.cut(machine.name)
            self._without_power.add(machine.name)
        with ThreadPoolExecutor(len(chosen)) as threads:
            list(threads.map(lambda each: each.kill(), chosen))
        for machine in chosen:
            # The network namespace outlives the host, but a real kernel forgets its firewall.
            run("ip", "netns", "exec", machine.namespace, "nft", "flush", "ruleset")

    def replace(self, name: str, saved: Path | None = None) -> None:
        """A fresh host of that name and address: with an empty disk and other host keys, or with a saved disk."""
        old = self._machines[name]
        old.erase()
        run("rm", "-rf", "--one-file-system", str(old.home))
        self._machines[name] = self._machine(name, saved)

    def ssh(self, name: str, command: str, *, within_s: float = 120.0) -> str:
        """What a command printed, run as root there.  Raises HostsFailed."""
        options = ["-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null"]
        options += ["-o", "LogLevel=ERROR", "-o", "BatchMode=yes", "-i", str(self.key)]
        # The default key exchange costs several times more processor time.
        options += ["-o", "KexAlgorithms=curve25519-sha256"]
        # Tests look for whole sentences in what `flightmode` prints.
        whole = f"export FLIGHTMODE_WRAP=0; {command}"
        argv = ["ssh", *options, *self._machines[name].ssh_arguments(whole)]
        done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=within_s)
        if done.returncode != 0:
            raise HostsFailed(f"{name}: {command}: {done.stdout[-1500:]}{done.stderr[-1500:]}")
        return done.stdout

    def until_true(self, name: str, command: str, *, within_s: float) -> None:
        """Ask again and again, until the command ends well there.  Raises HostsFailed."""
        until_s = time.monotonic() + within_s
        while True:
            try:
                self.ssh(name, command)
                return
            except HostsFailed:
                if time.monotonic() > until_s:
                    raise
            time.sleep(_SSH_POLL_S)

    def cut(self, name: str) -> None:
        """Silence its cable."""
        run(*self._wiring.nft_set_command("add", self._wiring.host_block_element(name)))

    def heal(self, name: str) -> None:
        """Undo `cut`."""
        run(*self._wiring.nft_set_command("delete", self._wiring.host_block_element(name)))

    def _route(self) -> None:
        for name in self._names:
            inside = ["ip", "-n", self._wiring.namespace_name(name)]
            run(*inside, "route", "add", "default", "via", self._wiring.entrance)
        FORWARD.write_text("1")
        subnet = f"{self._wiring.entrance}/24"
        table = f"table ip {self._record.run_id}"
        rules = f"""{table} {{
  chain out {{ type nat hook postrouting priority srcnat; ip saddr {subnet} masquerade; }}
  chain through {{ type filter hook forward priority filter - 10; ip saddr {subnet} accept; }}
}}
"""
        done = subprocess.run(["nft", "-f", "-"], input=rules, capture_output=True, text=True)
        if done.returncode != 0:
            raise HostsFailed(f"nft: {done.stderr}")

    def close(self) -> None:
        """Everything off, and gone.  May be repeated."""
        self._closing.set()
        if self._tender.is_alive():
            self._tender.join()
        for machine in self._machines.values():
            machine.erase()
        FORWARD.write_text(self._forwarded)
        remove(self._record)


def remove(record: LabRunRecord) -> None:
    """Remove a run of hosts, also one that was killed.  Needs only its record; may be repeated.

    The end of what is in a host's network namespace is the end of its init, and so of all of it;
    what ran it then removes files of its own, and has to be gone before the directory goes.
    """
    table = ["nft", "delete", "table", "ip", record.run_id]
    subprocess.run(table, capture_output=True, check=False)
    for namespace in namespaces_of(record.run_id):
        if not namespace.endswith("-switch"):
            kill_until_none(partial(pids_in_namespace, namespace))
    kill_until_none(partial(find_marked_pids, f"{MARK}={record.scratch_dir}/"))
    for name in record.hosts:
        unmount_all(record.scratch_dir / name / "root")
        unmount_all(record.scratch_dir / name)
    for mirror in mirrors(record.run_id):
        remove_tree(mirror)
    tear_down(record)


def mirrors(run_id: str) -> list[Path]:
    """Where a machine has cgroups of both versions, systemd-nspawn makes a second cgroup of the
    same path in the hierarchy `name=systemd`, and leaves it there."""
    found = []
    for line in Path("/proc/mounts").read_text().splitlines():
        _, where, kind, options, *_ = line.split()
        if kind == "cgroup" and "name=systemd" in options.split(","):
            found.append(Path(where) / f"flightmode-{run_id}")
    return [each for each in found if each.exists()]
