"""Which orders an entry follows, and how often it reports."""

from dataclasses import replace

from flightmode.model.web.entry import AppState, EntryOrders, EntryReport, EntryRequests, MachineDrain
from flightmode.parts.entry.haproxy.rules.orders import OrdersRevision, have_orders_changed, report_interval_s


def test_a_lower_revision_counts_only_after_fifteen_seconds_without_the_higher() -> None:
    heard = OrdersRevision(revision=100, at_s=50)
    assert heard.should_accept(EntryOrders(100), 50)
    assert not heard.should_accept(EntryOrders(99), 64.9)
    assert heard.should_accept(EntryOrders(3), 65)


def test_only_the_content_of_orders_is_news() -> None:
    orders = EntryOrders(7, 3)
    assert have_orders_changed(None, orders)
    assert not have_orders_changed(orders, replace(orders, revision=8))
    changed = (
        EntryOrders(7, 4),
        EntryOrders(7, 3, EntryRequests((MachineDrain("a"),))),
        EntryOrders(7, 3, thumbprint="t"),
    )
    assert all(have_orders_changed(orders, each) for each in (*changed, EntryOrders(7, 3, pem="p")))


def test_reports_hurry_after_news_and_until_a_drain_is_quiet() -> None:
    def after(ago_s: float, *, is_drained: bool, under_way: int) -> float:
        app = AppState("a", is_up=True, is_drained=is_drained, under_way=under_way)
        return report_interval_s(EntryReport("a", apps=(app,)), ago_s, 60)

    assert after(9, is_drained=False, under_way=0) == 1
    assert after(11, is_drained=True, under_way=1) == 1
    assert after(11, is_drained=True, under_way=0) == 5
    assert after(11, is_drained=False, under_way=1) == 5


def test_reports_hurry_before_any_news_while_a_node_says_that_a_command_waits() -> None:
    assert [report_interval_s(EntryReport("a"), 60, ago_s) for ago_s in (0, 4, 5)] == [0.5, 0.5, 5]
