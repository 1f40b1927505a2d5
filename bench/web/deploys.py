"""Measures an application's daily commands on hosts, beside those of another checkout.

    ./dev bench deploys [--beside CHECKOUT] [--rounds N] [--minutes N] [--worker] [--verbose]

It needs root.  A small Django project runs behind the entries of two machines.  After the first
deploy, each round deploys a change of code, provisions with nothing to do, and then changes a
variable of [app.environment] together with a secret: with `env set`, or with `provision` in a checkout that lacks it.

Each checkout has its own cluster, and both stay up.  Their rounds alternate, so that other work on
the machine slows both alike.  The resting cluster takes a little of the processors, and has no customers.

"Own starts" is the sum of both web servers' times from their start until they have loaded the
project.  All else counts as Flightmode's, also `collectstatic`, `migrate` and gunicorn's stop.
The hosts have no network delay, no disk flushes, and their wheels on the disk.  After a failed
request, the status is 1.
"""

import io
import json
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Annotated, Final

import typer

from bench.harness.build_label import label_other_build
from bench.harness.other_checkout import ROOT, run_child
from bench.web.deploys_timeline import Lines, draw_phases, format_lines, time_lines
from bench.web.web_customers import Customers, Request, summary
from bench.web.web_site import DOMAIN
from flightmode.model.app.app_paths import HOME, WEB_UNIT
from flightmode.model.web.entry import REPORT_EVERY_S
from hosts.image import image_with_packages
from hosts.installation import Installation
from hosts.machine import Disk
from tests.hosts.hats_project import PAGE, PROJECT, URLS, describe_project
from tests.hosts.machines import FLIGHTMODE, NODES
from tests.hosts.shop_lab import make_wheels_layer
from tests.hosts.web_lab import ENTRIES, GENEROUS_S, Shop, lab_of, until_served
from tests.unit.parts.app.project.projects import commit

_BENCH: Final = Path(__file__).resolve().parent
_FIRST, _CODE, _VARIABLE, _EMPTY = "first deploy", "code-only deploy", "changed variable", "empty provision"
_LIST_STARTS: Final = "systemctl show --property=Id,SubState,ExecMainStartTimestampMonotonic 'flightmode-*.service'"

UnitStarts = dict[tuple[str, str], float]
"""When each running unit has started, by machine and name."""


@dataclass(frozen=True, slots=True)
class Timing:
    """One command."""

    case: str
    lines: Lines
    own_s: float
    restarted: Sequence[tuple[str, str]]
    requests: Sequence[Request]

    @property
    def took_s(self) -> float:
        return self.lines[-1][0]


@dataclass(slots=True)
class DeployBench:
    """Times the commands of one cluster."""

    site: Shop
    project: Path
    is_verbose: bool
    has_env_command: bool
    timings: list[Timing] = field(default_factory=list)

    def run_command(self, *words: str, stdin: str = "") -> Lines:
        """Type a command of this cluster's Flightmode."""
        me = self.site.me
        lines = time_lines([*me.program, *words, "--config", str(me.toml)], me.environment or os.environ, stdin)
        if self.is_verbose:
            print(format_lines(lines))
        return lines

    def measure_command(self, case: str, *words: str, customers: Customers | None = None, stdin: str = "") -> None:
        """Time a command, and print its figures."""
        before, began_s = self.read_unit_starts(), time.monotonic()
        lines = self.run_command(*words, stdin=stdin)
        after = self.read_unit_starts()
        restarted = sorted(each for each, at_s in after.items() if before.get(each) != at_s)
        webs = [name for name, unit in restarted if unit == WEB_UNIT]
        if case != _EMPTY and webs != list(ENTRIES):
            raise RuntimeError(f"{format_lines(lines)}\n{case}: the web server has restarted only on {webs}")
        if case == _EMPTY and not any("nothing to do" in text for _, text in lines):
            print(format_lines(lines))
            case = "provision that was not empty"
        own_s = sum(self.measure_own_start(name, after[name, WEB_UNIT]) for name in webs)
        if customers is not None:
            until_served(customers)
        timing = Timing(case, lines, own_s, restarted, customers.since(began_s) if customers else [])
        self.timings.append(timing)
        print(f"{case}: {timing.took_s:.1f} s, own starts {own_s:.1f} s", end="")
        print(f"; {summary(timing.requests)}" if customers else "")

    def read_unit_starts(self) -> UnitStarts:
        """Ask systemd on each host."""
        starts = UnitStarts()
        for name in NODES:
            for block in self.site.me.hosts.ssh(name, _LIST_STARTS).split("\n\n"):
                unit = dict(line.split("=", 1) for line in block.splitlines())
                # A runner lives only for an order.
                if unit["SubState"] == "running" and unit["Id"] != "flightmode-release-runner.service":
                    starts[name, unit["Id"]] = int(unit["ExecMainStartTimestampMonotonic"]) / 1e6
        return starts

    def measure_own_start(self, name: str, started_s: float) -> float:
        """Return how long the web server took until its first process had loaded the project."""
        loaded = map(float, self.site.me.hosts.ssh(name, f"cat {HOME}/loaded").split())
        return min(at_s - started_s for at_s in loaded if at_s > started_s)

    def wait_for_idle_entries(self) -> None:
        """The entries hurry after a command.  A user's next command comes later, and must not gain by that."""
        self.site.until(
            lambda seen: any(each.ago_s > REPORT_EVERY_S / 2 for each in seen.entries), "idle entries", GENEROUS_S
        )

    def measure_first_day(self) -> None:
        """Provision the cluster, and deploy for the first time."""
        print(f"first provision: {self.run_command('provision')[-1][0]:.1f} s")
        self.measure_command(_FIRST, "deploy")
        self.run_command("entry", "--wait")

    def measure_round(self, number: int) -> None:
        """Time each daily command once, under customers' requests."""
        with Customers(self.site.door, 4, 0.2, lambda *_: ("/", None)) as customers:
            until_served(customers)
            self._measure_daily_commands(number, customers)

    def _measure_daily_commands(self, number: int, customers: Customers) -> None:
        commit(self.project, {"hats/urls.py": f"{URLS}ROUND = {number}\n"})
        self.wait_for_idle_entries()
        self.measure_command(_CODE, "deploy", customers=customers)
        self.measure_command(_EMPTY, "provision", customers=customers)
        self.wait_for_idle_entries()
        if self.has_env_command:
            words = ("env", "set", f"MODE_{number}=new", "--secret", f"ROUND_{number}")
            self.measure_command(_VARIABLE, *words, customers=customers, stdin="yes\n")
            return
        self.site.me.sets("app.environment", f'MODE_{number} = "new"\n')
        with (self.site.me.home / "secrets/app.env").open("a") as variables:
            variables.write(f"\nROUND_{number}=yes\n")
        self.measure_command(_VARIABLE, "provision", customers=customers)


def prepare_release(side: Path) -> tuple[Installation, Disk]:
    """Return a checkout's Flightmode, and a host's disk that has it.  Both are cached."""
    image = image_with_packages()
    with tempfile.NamedTemporaryFile() as file:
        run_child(side, [f"{side}/.venv/bin/python", str(_BENCH / "deploys_release.py"), str(image), file.name])
        home, downloads, layer = map(Path, json.load(file))
    return Installation(home, downloads), Disk((make_wheels_layer(), layer, image), syncs=False)


@contextmanager
def boot_hosts(side: Path, installed: Installation, disk: Disk) -> Iterator[Shop]:
    """Boot three hosts, whose operator has that checkout's Flightmode."""
    environment = installed.environment() | {"PATH": f"{ROOT}/tests/ssh_wrapper:{os.environ['PATH']}"}
    with lab_of(PAGE, dict.fromkeys(NODES, disk), environment, (), 90 * 86400) as site:
        yield replace(site, me=replace(site.me, program=(f"{side}/.venv/bin/python", *FLIGHTMODE[1:])))


def measure_rounds(benches: Mapping[Path, DeployBench], rounds: int, until_s: float) -> None:
    """Let the checkouts take turns.  Begin no further round that would end after `until_s`."""
    for number in range(rounds):
        began_s = time.monotonic()
        for side, bench in benches.items():
            print(f"\n{side}: round {number + 1}, load {os.getloadavg()[0]:.1f} on {os.cpu_count()} processors")
            bench.measure_round(number)
        if 2 * time.monotonic() - began_s > until_s:
            break


def create_project(site: Shop, *, has_worker: bool) -> Path:
    """Commit the project, and type `init`."""
    project = site.me.home.parent / "hats"
    procfile = PROJECT["Procfile"] + ("worker: sleep infinity\n" if has_worker else "")
    wsgi = (_BENCH / "deploys_wsgi.py").read_text()
    # With the hosts' own Python, no checkout downloads one.
    commit(project, PROJECT | {"Procfile": procfile, "hats/wsgi.py": wsgi, ".python-version": "3.11\n"})
    words = [f"--database={name}={site.address(name)}" for name in ENTRIES]
    words += [f"--witness=wit={site.address('wit')}", f"--ssh-key={site.me.hosts.key}", "--postgres=15"]
    describe_project(site, project, *words, domain=DOMAIN)
    return project


def format_spread(values: Sequence[float]) -> str:
    """Return the median, the least and the most."""
    return f"{statistics.median(values):.1f} ({min(values):.1f} to {max(values):.1f})"


def print_summary(side: Path, timings: Sequence[Timing]) -> None:
    """Print each case's figures, its restarts, and the drawings of the deploys."""
    print(f"\n{side}: median seconds (least to most)")
    for case in dict.fromkeys(each.case for each in timings):
        runs = [each for each in timings if each.case == case]
        took, own = format_spread([each.took_s for each in runs]), format_spread([each.own_s for each in runs])
        beyond = format_spread([each.took_s - each.own_s for each in runs])
        print(f"{case}, n={len(runs)}: {took}, own starts {own}, beyond them {beyond}")
        if case != _FIRST:
            units = {f"{unit.removesuffix('.service')}@{name}" for each in runs for name, unit in each.restarted}
            print(f"  {summary([request for each in runs for request in each.requests])}")
            print(f"  restarted: {', '.join(sorted(units)) or 'nothing'}")
        if case in (_FIRST, _CODE):
            print(draw_phases([each.lines for each in runs]))


def main(
    beside: Annotated[Path | None, typer.Option(help="Another checkout, with its .venv.", exists=True)] = None,
    rounds: Annotated[int, typer.Option(min=1)] = 3,
    minutes: Annotated[float, typer.Option(help="Leave out rounds to end by then.  One always runs.")] = 20.0,
    worker: Annotated[bool, typer.Option(help="Add a worker, which must stay up for 5 s on each machine.")] = False,
    verbose: Annotated[bool, typer.Option(help="Print the commands' lines with their times.")] = False,
) -> None:
    """Measure this checkout and the other in turns."""
    assert isinstance(sys.stdout, io.TextIOWrapper)
    sys.stdout.reconfigure(line_buffering=True)
    sides = [ROOT, *([beside.resolve()] if beside else [])]
    releases = {side: prepare_release(side) for side in sides}
    until_s = time.monotonic() + 60 * minutes
    benches = dict[Path, DeployBench]()
    with ExitStack() as stack:
        for side in sides:
            print(f"\n{side}")
            site = stack.enter_context(boot_hosts(side, *releases[side]))
            has_env_command = (side / "flightmode/cli/commands/env.py").exists()
            benches[side] = DeployBench(site, create_project(site, has_worker=worker), verbose, has_env_command)
            stack.callback(print_summary, side, benches[side].timings)
            benches[side].measure_first_day()
        measure_rounds(benches, rounds, until_s)
    for side, bench in benches.items():
        if any(request.failure for each in bench.timings for request in each.requests):
            raise SystemExit(f"requests have failed with {side}")


if __name__ == "__main__":
    with label_other_build():
        typer.run(main)
