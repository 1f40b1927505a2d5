"""Which proxies a planned stop waits for, and when it may go on at once."""

from dataclasses import replace

import pytest

from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.health.facts import ExpectedReporters, Heard
from flightmode.model.traffic.proxy_stop_confirmations import SILENT_S, StopAnnouncement, StopConfirmation
from flightmode.model.traffic.proxy_traffic import ProxyTraffic

STOP = StopAnnouncement(term=4, revision=100)
NEW = ProxyTraffic("p1")
IDLE = StopConfirmation("p1", 4, 100, idle=True)


class Node:
    """An inbox whose clock the test moves.  `web` is a listed machine, and reports."""

    def __init__(self, *listed: str, listened_s: float = 60.0) -> None:
        self.now_s = 0.0
        apps = tuple((name, "") for name in ("web", *listed))
        self.inbox = ReportInbox(lambda: self.now_s, ExpectedReporters(apps))
        self.now_s = listened_s
        self.inbox.record_proxy_report(Heard("web", 0.0, NEW))

    def verdict(self) -> tuple[tuple[str, ...], bool]:
        roster = self.inbox.proxy_roster()
        return roster.unconfirmed_machines(STOP), roster.are_idle(STOP)


def test_a_proxy_first_knows_of_the_stop_and_then_is_idle() -> None:
    node = Node()
    assert node.verdict() == (("web",), False)
    node.inbox.record_stop_confirmation("web", replace(IDLE, idle=False))
    assert node.verdict() == ((), False)
    node.inbox.record_stop_confirmation("web", IDLE)
    assert node.verdict() == ((), True)


@pytest.mark.parametrize(
    ("machine", "said"),
    [
        ("web", replace(IDLE, revision=99)),
        ("web", replace(IDLE, term=3)),
        ("web", replace(IDLE, process="p2")),
        ("shop", IDLE),
    ],
)
def test_a_word_about_another_stop_or_from_another_proxy_does_not_count(machine: str, said: StopConfirmation) -> None:
    node = Node()
    node.inbox.record_stop_confirmation(machine, said)
    assert node.verdict() == (("web",), False)


@pytest.mark.parametrize(
    "other",
    [
        Heard("shop", 0.0),
        Heard("web", 0.0, replace(NEW, process="p2", leaving=True)),
    ],
)
def test_a_proxy_that_cannot_confirm_is_not_waited_for_and_not_taken_for_idle(other: Heard) -> None:
    node = Node()
    node.inbox.record_proxy_report(other)
    node.inbox.record_stop_confirmation("web", IDLE)
    assert node.verdict() == ((), False)


@pytest.mark.parametrize(("ago_s", "unaware"), [(SILENT_S - 1, ("shop",)), (SILENT_S, ())])
def test_a_silent_proxy_is_ignored(ago_s: float, unaware: tuple[str, ...]) -> None:
    node = Node("shop")
    node.inbox.record_proxy_report(Heard("shop", ago_s, NEW))
    node.inbox.record_stop_confirmation("web", IDLE)
    assert node.verdict() == (unaware, not unaware)


def test_a_node_that_has_just_started_does_not_take_an_unheard_machine_for_silent() -> None:
    node = Node("shop", listened_s=1.0)
    node.inbox.record_stop_confirmation("web", IDLE)
    assert node.verdict() == ((), False)


def test_an_old_confirmation_is_forgotten_because_a_new_etcd_repeats_revisions() -> None:
    node = Node()
    node.inbox.record_stop_confirmation("web", IDLE)
    node.now_s += SILENT_S
    node.inbox.record_proxy_report(Heard("web", 0.0, NEW))
    assert node.verdict() == (("web",), False)
