"""Older proxies call the functions of the origins. No role can harm a subscriber or another role with them."""

import psycopg
import pytest

from bench.harness.postgres_servers import Server
from tests.integration.proxy.replay.rig import Rig, cluster
from tests.wait import until_blocking

pytestmark = pytest.mark.integration

TAKE = "SELECT flightmode_take_origin()"
DROP_ORIGINS = "SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin"
ONLY_ONE = f"{DROP_ORIGINS} WHERE roname <> 'flightmode_proxy_0'"


def can_take(server: Server, role: str) -> bool:
    with server.connect(user=role) as direct:
        if direct.execute(TAKE).fetchall() == [(None,)]:
            return False
        direct.execute("SELECT flightmode_leave_origin()")
        return True


@pytest.mark.slow
def test_an_origin_goes_to_another_role_only_after_a_rest() -> None:
    age = (
        "SELECT pg_replication_origin_advance('flightmode_proxy_0',"
        " pg_replication_origin_progress('flightmode_proxy_0', false) - {} * 4294967296)"
    )
    with cluster("15") as rig:
        server = rig.server
        server.sql(ONLY_ONE)
        assert [can_take(server, role) for role in ("app", "other")] == [True, False]
        server.sql(age.format(70))
        assert [can_take(server, role) for role in ("app", "other")] == [True, False], "its owner ends the rest"
        server.sql(age.format(60))
        assert not can_take(server, "other")
        server.sql(age.format(10))
        assert [can_take(server, role) for role in ("other", "app")] == [True, False]


@pytest.mark.slow
def test_a_role_trusts_each_origin_that_no_other_role_owns() -> None:
    """A session from before an upgrade holds an origin without an owner. Origin 0 stands for none."""
    distrusted = "SELECT array_agg(n) FROM generate_series(0, 128) AS n WHERE NOT flightmode_trusts_origin(n)"
    with cluster("15") as rig:
        for role, expected in (("app", None), ("other", [1]), ("app", [2])):
            assert can_take(rig.server, role)
            with rig.server.connect(user=role) as direct:
                assert direct.execute(distrusted).fetchall() == [(expected,)]


@pytest.mark.slow
def test_a_reader_gets_an_origin_without_a_standby_and_takes_no_id() -> None:
    """It must not wait in the first second after a failover. An ID would cost others their replay."""
    next_id = "SELECT pg_snapshot_xmax(pg_current_snapshot())"
    with cluster("15") as rig:
        rig.server.sql("ALTER SYSTEM SET synchronous_standby_names = 'gone'", "SELECT pg_reload_conf()")
        until_blocking(lambda: rig.value("SHOW synchronous_standby_names"), "commits wait", equals="gone")
        before = rig.value(next_id)
        assert can_take(rig.server, "app")
        assert rig.value(next_id) == before


@pytest.mark.slow
def test_two_roles_do_not_claim_at_once(rig: Rig) -> None:
    with rig.server.connect() as direct, direct.transaction():
        direct.execute("LOCK pg_replication_origin IN SHARE UPDATE EXCLUSIVE MODE")
        assert not can_take(rig.server, "other")


def test_a_role_cannot_take_the_origin_of_a_subscription(rig: Rig) -> None:
    """The subscription would skip rows. Here its origin is the only one that exists."""
    with rig.server.connect() as direct, direct.transaction(force_rollback=True):
        direct.execute("DELETE FROM pg_replication_origin")
        direct.execute("INSERT INTO pg_replication_origin VALUES (1000, 'pg_16400')")
        direct.execute("SET LOCAL ROLE app")
        assert direct.execute("SELECT flightmode_take_origin()").fetchall() == [(None,)]


def test_a_role_cannot_touch_an_origin_that_has_a_position(rig: Rig) -> None:
    with rig.server.connect() as direct:
        direct.execute("SELECT pg_replication_origin_create('applier')")
        direct.execute("SELECT pg_replication_origin_advance('applier', '1/0')")
        direct.execute("SELECT pg_replication_origin_session_setup('applier'); SET ROLE app")
        for call in ("flightmode_set_token('FF/0', now())", "flightmode_leave_origin()"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege, match="of a subscriber"):
                direct.execute(f"SELECT {call}".encode())
