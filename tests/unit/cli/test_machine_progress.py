"""What `provision` shows of its steps on a terminal, and in a pipe."""

import io
from dataclasses import replace

import pytest
from rich.console import Console

from flightmode.cli.provision_progress import compact_progress
from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.operations.local.progress_events import Caution, News

TITLES = ["install postgresql", *(f"write /etc/{n}" for n in range(97)), "start a", "start b"]
STEPS = [
    ProvisionProgress(host, number, 100, title, ended=True, debian=number == 1)
    for number, title in enumerate(TITLES, start=1)
    for host in ("ams", "fra")
]
SHOWS_CURSOR = "\x1b[?25h"


def test_a_pipe_gets_each_phase_once_and_whatever_a_step_says() -> None:
    text, others = io.StringIO(), list[News]()
    with compact_progress(Console(file=text, force_terminal=False), others.append) as report:
        waiting = replace(STEPS[-2], ended=False, said="waiting for fra")
        for news in (*STEPS[:-2], Caution("careful"), waiting, waiting, *STEPS[-2:]):
            report(news)
    assert [line for line in text.getvalue().splitlines() if not line.startswith("fra")] == [
        "ams: installing Debian's packages",
        "ams: installing files and settings",
        "ams: starting services",
        "ams: start b:",
        "  waiting for fra",
        "ams: done",
    ]
    assert others == [Caution("careful")]


def test_a_terminal_keeps_one_line_for_each_machine_also_after_an_error() -> None:
    text, others = io.StringIO(), list[News]()
    console = Console(file=text, force_terminal=True, force_interactive=True, _environ={})

    def fail() -> None:
        with compact_progress(console, others.append) as report:
            for news in (*STEPS[:2], Caution("careful"), STEPS[99], STEPS[-2]):
                report(news)
            raise LookupError

    with pytest.raises(LookupError):
        fail()
    kept = text.getvalue().rpartition(SHOWS_CURSOR)[2].rpartition("\x1b[2K")[2]
    assert kept.splitlines() == [
        "ams  ################ 100/100 done",
        "fra  ########........  50/100 write /etc/48",
    ]
    assert others == [Caution("careful")]
