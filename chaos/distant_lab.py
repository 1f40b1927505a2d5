"""A lab whose hosts are in different data centres: each host's cable is a delay line.

Every host is equally far from every other, also the application's.  This machine itself stays
near, so a bench sees the cluster's state without delay.
"""

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from chaos import delay_line
from chaos.delay_line import Distance
from chaos.lab import ChaosLab
from flightmode.demo.lab.cpu_priority import raise_cpu_priority
from flightmode.demo.lab.run_commands import run_all
from flightmode.errors import RehearsalFailed


class DistantLab(ChaosLab):
    """All of `ChaosLab`'s faults work here too."""

    def __init__(
        self,
        names: Sequence[str],
        distance: Distance,
        *,
        with_disks: Sequence[str],
        logs: Path,
        congestion: str | None = None,
    ) -> None:
        """`congestion`: TCP's congestion control on the hosts; None: as on this machine."""
        super().__init__(names, with_disks=with_disks, logs=logs)
        self._distance, self._congestion = distance, congestion
        self._line: subprocess.Popen[bytes] | None = None

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        try:
            self._lay_lines()
        except BaseException:
            self.close()
            raise
        return self

    def close(self) -> None:
        if self._line is not None:
            self._line.kill()
            self._line.communicate()
            self._line = None
        super().close()

    def _lay_lines(self) -> None:
        wiring, way = self._wiring, self._distance
        ports = [wiring.switch_port_name(host) for host in self._names]
        run_all([["ip", "-n", wiring.switch, "link", "delete", port] for port in ports])
        near = Path(f"/sys/class/net/{wiring.run_id}/address").read_text().strip()
        program = [
            *wiring.enter_namespace_argv(wiring.switch),
            sys.executable,
            "-P",
            delay_line.__file__,
        ]
        figures = [str(way.round_trip_s), str(way.jitter_s), str(way.loss)]
        argv = [*program, *figures, near, *(f"far{port}:{port}" for port in ports)]
        self._line = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
        assert self._line.stdout is not None
        if self._line.stdout.readline() != b"ready\n":
            raise RehearsalFailed("the delay line did not start: it needs /dev/net/tun")
        raise_cpu_priority(self._line.pid)
        run_all([command for host in self._names for command in self._plug_in(host)])

    def _plug_in(self, host: str) -> list[list[str]]:
        wiring = self._wiring
        namespace, port, address = (
            wiring.namespace_name(host),
            wiring.switch_port_name(host),
            self.hosts[host].address,
        )
        inside, switch = ["ip", "-n", namespace], ["ip", "-n", wiring.switch]
        net = f"{address.rpartition('.')[0]}.0/24"
        control = [] if self._congestion is None else ["congctl", self._congestion]
        return [
            [*switch, "link", "set", port, "txqueuelen", "10000", "master", "br0", "up"],
            [*switch, "link", "set", f"far{port}", "netns", namespace, "name", "eth0"],
            [*inside, "address", "add", f"{address}/24", "dev", "eth0", "noprefixroute"],
            [*inside, "link", "set", "eth0", "txqueuelen", "10000", "up"],
            [*inside, "route", "add", net, "dev", "eth0", *control],
        ]
