"""A planned stop waits for the proxies' confirmations, but not for ever."""

import asyncio

import pytest

from flightmode.agent import stop_notice_tracker
from flightmode.agent.stop_notice_tracker import StopNotice
from flightmode.model.traffic.proxy_stop_confirmations import ProxyRoster, StopAnnouncement, StopConfirmation
from tests.unit.agent.stop_notice_setup import is_waiting
from tests.wait import NEVER_S, WAIT_S


def roster(revision: int | None) -> ProxyRoster:
    said = None if revision is None else StopConfirmation("p1", 4, revision, idle=True)
    return ProxyRoster((("web", said),), complete=True)


async def test_it_waits_for_etcd_and_then_for_the_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stop_notice_tracker, "TELLS_S", NEVER_S)
    monkeypatch.setattr(stop_notice_tracker, "CONFIRMS_S", NEVER_S)
    notice = StopNotice()
    notice.update_proxy_roster(roster(None))
    waiting = asyncio.create_task(notice.wait_for_confirmations())
    assert await is_waiting(waiting)
    notice.mark_announced(StopAnnouncement(4, 100))
    assert await is_waiting(waiting)
    notice.mark_announced(StopAnnouncement(4, 105))
    notice.update_proxy_roster(roster(101))
    await asyncio.wait_for(waiting, WAIT_S)
    assert notice.are_proxies_idle()


def test_the_next_stop_needs_its_own_confirmation() -> None:
    notice = StopNotice()
    notice.mark_announced(StopAnnouncement(4, 100))
    notice.update_proxy_roster(roster(100))
    notice.mark_withdrawn()
    assert not notice.are_proxies_idle()
    notice.mark_announced(StopAnnouncement(4, 110))
    assert not notice.are_proxies_idle()


async def test_a_proxy_that_does_not_confirm_cannot_prevent_the_stop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(stop_notice_tracker, "CONFIRMS_S", 0.01)
    notice = StopNotice()
    notice.update_proxy_roster(roster(None))
    notice.mark_announced(StopAnnouncement(4, 100))
    await asyncio.wait_for(notice.wait_for_confirmations(), WAIT_S)
    assert not notice.are_proxies_idle()
