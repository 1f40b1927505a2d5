"""A machine outside the cluster creates a staging copy over SSH, on real hosts."""

import time

import psycopg
import pytest

from tests.hosts.machines import Founder, founder, missing
from tests.hosts.test_all_is_lost import backs_up, knows_storage, stored
from tests.integration.object_storage import ObjectStorage

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

MADE = """
CREATE TABLE customers AS
SELECT i AS id, 'anna' || i || '@example.com' AS email FROM generate_series(1, 500) AS i
"""
SCRUB = "UPDATE customers SET email = 'customer' || id || '@example.org';\n"
PEOPLE = "SELECT count(*), count(*) FILTER (WHERE email LIKE '%@example.org') FROM customers"
READ = "GRANT SELECT ON customers TO app"


def lets_in(me: Founder) -> None:
    """Admit the founder's own machine.  A client that may reach the database may reach the copy."""
    rule = f'[[postgres.hba]]\ntype = "hostssl"\naddress = "{me.hosts.entrance}/32"\n'
    me.toml.write_text(f"{me.toml.read_text()}\n{rule}")


def test_a_copy_is_made_used_and_deleted_from_another_machine() -> None:
    with founder() as me, ObjectStorage(me.hosts.entrance, "backups.example") as storage:
        me.begins()
        backs_up(me, storage)
        lets_in(me)
        knows_storage(me, storage)
        me.does("provision")
        me.make_database()
        primary = me.primary
        psql = "runuser -u postgres -- psql -h /run/flightmode/postgres ledger -v ON_ERROR_STOP=1"
        me.hosts.ssh(primary, f"{psql} -qf - <<'END'\n{MADE};\n{READ};\nEND")
        stored(me, time.time())
        (me.home / "scrub.sql").write_text(SCRUB)
        node = next(name for name in ("ams", "fra") if name != primary)
        made = me.does("staging", "up", "--on", node, "--scrub", str(me.home / "scrub.sql"))
        urls = [line for line in made.out.splitlines() if line.startswith("postgresql://")]
        assert len(urls) == 2, "straight to the copy, and through its proxy"
        for url in urls:
            with psycopg.connect(url, connect_timeout=10) as link:
                assert link.execute(PEOPLE).fetchone() == (500, 500)
        assert node in me.does("staging", "list").out
        assert "the copy is deleted" in me.does("staging", "down", "--on", node).out
        assert "there are no copies" in me.does("staging", "list").out
        left = me.hosts.ssh(node, "ls -d /var/lib/flightmode/postgres.staging* || true")
        assert [each for each in left.split() if not each.endswith(".lock")] == []
        me.until_whole()
