"""The Prometheus metrics of a node, in a healthy cluster and during failures."""

from dataclasses import replace

from flightmode.api.routes.metrics import GAUGES
from flightmode.health.reported_facts import DatesReport, ExpiringToken
from flightmode.store import codec, keys
from flightmode.store.port import Put
from tests.unit.api.app_setup import DECISION, Api, Face
from tests.unit.views import NOW_S, member, seen, store, view


async def test_the_metrics_count_what_the_journal_has_lost() -> None:
    reply = await Api(Face(dropped=3)).get("/metrics")
    assert "flightmode_journal_dropped 3.0" in reply.body.decode()


async def test_metrics_hold_every_name_of_the_catalogue() -> None:
    text = (await Api().get("/metrics")).body.decode()
    for gauge in GAUGES:
        assert f"# TYPE {gauge.name} gauge" in text
    assert "flightmode_primary 1.0" in text
    assert 'flightmode_postgres_run{state="primary"} 1.0' in text
    assert 'flightmode_replica_lag_bytes{replica="fra"} 100.0' in text
    assert "flightmode_loop_age_seconds 0.2" in text


async def test_a_problem_is_a_metric_with_its_code() -> None:
    face = Face(decision=replace(DECISION, problem="FM601: it does not answer"))
    assert b'flightmode_problem{code="FM601"} 1.0' in (await Api(face).get("/metrics")).body


async def test_metrics_before_the_first_look_are_empty() -> None:
    assert (await Api(Face(view=None)).get("/metrics")).body == b""


async def test_a_metric_says_when_each_certificate_ends() -> None:
    seen = replace(view(), certificate_ends_s=1.8e9, authority_ends_s=2.0e9)
    text = (await Api(Face(seen)).get("/metrics")).body.decode()
    assert 'certificate_ends_timestamp_seconds{certificate="node"} 1.8e+09' in text
    assert 'certificate_ends_timestamp_seconds{certificate="authority"} 2e+09' in text


async def test_of_an_agent_that_hangs_metrics_say_what_the_health_checks_do() -> None:
    api = Api(Face(now=NOW_S + 3600))
    statuses = [(await api.get(path)).status for path in ("/primary", "/health")]
    text = (await api.get("/metrics")).body.decode().splitlines()
    assert statuses == [503, 503]
    assert {"flightmode_primary 0.0", "flightmode_healthy 0.0", "flightmode_green 0.0"} < set(text)
    assert 'flightmode_member_silent_seconds{member="fra"} 3600.5' in text


async def test_a_witness_has_no_metrics_of_a_database_and_tells_of_its_own_disk() -> None:
    text = (await Api(Face(view("wit"))).get("/metrics")).body.decode().splitlines()
    told = [line for line in text if line.startswith(("flightmode_fence", "flightmode_postgres"))]
    assert told == []
    assert "flightmode_disk_free_ratio 0.5" in text


async def test_after_a_restart_of_the_agent_a_node_that_is_gone_is_silent_still() -> None:
    """A node that was removed from flightmode.toml has no metric."""
    gone, removed = replace(seen(member("fra")), changed_s=-1e9), replace(member("fra"), name="old")
    known = store(seen(member("ams")), gone, seen(removed), first_read_s=NOW_S - 90)
    text = (await Api(Face(view(store=known), now=NOW_S)).get("/metrics")).body.decode()
    assert 'flightmode_member_silent_seconds{member="fra"} 90.0' in text
    assert 'member="old"' not in text


async def test_a_token_that_has_expired_is_a_metric_with_its_code() -> None:
    api = Api()
    dates = DatesReport(api.face.wall_s(), (ExpiringToken("the key", 1.0),))
    await api.store.commit((), (Put(keys.duty_report("main", "dates"), codec.dump(dates)),))
    text = (await api.get("/metrics")).body
    assert b'flightmode_lacking{code="FM994",level="warning",node=""} 1.0' in text
    assert b"flightmode_green 0.0" in text
    assert b"flightmode_green 1.0" in (await Api().get("/metrics")).body
