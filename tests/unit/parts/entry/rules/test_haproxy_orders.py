"""Which orders an entry follows, and how often it reports."""

from dataclasses import replace

from flightmode.model.entry import AppState, Drain, EntryReport, Orders, Wishes
from flightmode.parts.entry.rules.haproxy_orders import Heard, is_news, pause_s


def test_a_lower_revision_counts_only_after_fifteen_seconds_without_the_higher() -> None:
    heard = Heard(revision=100, at_s=50)
    assert heard.admits(Orders(100), 50)
    assert not heard.admits(Orders(99), 64.9)
    assert heard.admits(Orders(3), 65)


def test_only_the_content_of_orders_is_news() -> None:
    orders = Orders(7, 3)
    assert is_news(None, orders)
    assert not is_news(orders, replace(orders, revision=8))
    changed = Orders(7, 4), Orders(7, 3, Wishes((Drain("a"),))), Orders(7, 3, thumbprint="t")
    assert all(is_news(orders, each) for each in (*changed, Orders(7, 3, pem="p")))


def test_reports_hurry_after_news_and_until_a_drain_is_quiet() -> None:
    def after(ago_s: float, *, is_drained: bool, under_way: int) -> float:
        app = AppState("a", is_up=True, is_drained=is_drained, under_way=under_way)
        return pause_s(EntryReport("a", apps=(app,)), ago_s)

    assert after(9, is_drained=False, under_way=0) == 1
    assert after(11, is_drained=True, under_way=1) == 1
    assert after(11, is_drained=True, under_way=0) == 5
    assert after(11, is_drained=False, under_way=1) == 5
