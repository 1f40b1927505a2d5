"""How a status looks on a terminal."""

from flightmode.api.routes.build_status_response import build_cluster_status, encode_status
from flightmode.cli.output import render_backup_status
from flightmode.model.cluster.failover_readiness_results import EtcdMemberHealth, ReadinessSurvey
from flightmode.operations.local.formatting import describe_backup_cost, format_time
from tests.unit.cli.show_setup import drawn
from tests.unit.health.sites import A2, SHOP
from tests.unit.views import NOW_S, READY, member, seen, store, view


def test_a_healthy_cluster_is_one_line_and_its_machines() -> None:
    lines = drawn(encode_status(build_cluster_status(view(), None, NOW_S))).splitlines()
    assert lines[0] == "ams is primary, and the cluster can survive any single failure"
    assert [line.partition(" ")[0] for line in lines[1:]] == ["node", "ams", "fra", "wit", "term"]


def test_a_node_with_a_watchdog_is_one_line_of_80_columns() -> None:
    told = encode_status(build_cluster_status(view(), None, NOW_S))
    told["nodes"][0]["fence_level"] = "fence+watchdog"
    lines = drawn(told, 80).splitlines()
    assert [line.partition(" ")[0] for line in lines[1:]] == ["node", "ams", "fra", "wit", "term"]
    assert " watchdog " in lines[2]


def test_what_is_lacking_comes_with_its_command_and_where_to_type_it() -> None:
    survey = ReadinessSurvey(READY, NOW_S, EtcdMemberHealth(NOW_S, ("ams", "fra")))
    text = drawn(encode_status(build_cluster_status(view(survey=survey), None, NOW_S)))
    customers, cause, command, *_ = text.splitlines()
    assert customers.endswith("your customers are served, but the next failure would stop them")
    assert "etcd member on wit is unhealthy" in cause
    assert command.strip() == "next, on wit: systemctl status flightmode-etcd"


def test_a_dead_machine_is_no_second_primary() -> None:
    """fra was the previous leader, and its last report still says `primary`."""
    dead = seen(member("fra", run="primary", streaming=False), 40)
    told = build_cluster_status(view(store=store(seen(member("ams")), dead, seen(member("wit")))), None, NOW_S)
    assert [each.role for each in told.nodes] == ["leader", "silent", "witness"]
    assert "last seen as primary" in drawn(encode_status(told))


def test_what_span_no_backup_brings_back_is_said() -> None:
    """Some WAL was never archived, and a full backup began the next restorable span."""
    spans = [
        {"from_wall_s": 0.0, "to_wall_s": 3600.0},
        {"from_wall_s": 7200.0, "to_wall_s": 9000.0},
    ]
    found = {"wall_s": 9010.0, "newest_wall_s": 9000.0, "running": None, "problem": None}
    found |= {"spans": spans, "rehearsed_wall_s": None}
    newest, lost = (line.plain for line in render_backup_status(found))
    assert newest == "backups: the latest restorable point is 10 s old"
    assert lost == f"backups: no moment from {format_time(3600.0)} to {format_time(7200.0)} can be restored"


def test_backups_cost_what_a_gigabyte_costs() -> None:
    assert describe_backup_cost(250_000_000_000, 0.0225).endswith(" of storage: 5.62 a month")
    assert describe_backup_cost(1 << 30, 0.0) == "backups and WAL use 1.0 GiB of storage"


def test_the_web_entries_have_one_line() -> None:
    shops = {
        "web1 serves, web2 serves": SHOP,
        "web1 is down (not in DNS), web2 serves": SHOP.loses("web1").publishes(A2),
        "web1 is drained, web2 serves": SHOP.drains("web1", 60),
        "web1 is unknown, web2 serves": SHOP.reports("web1", ago_s=99),
        "web1 has no application, web2 serves": SHOP.app("web1", is_up=False),
        "web1 serves, web2 serves; maintenance is on": SHOP.maintains(60),
    }
    for text, shop in shops.items():
        lines = drawn(encode_status(shop.status())).splitlines()
        assert f"entries: {text}; the certificate lasts 80 days" in lines
