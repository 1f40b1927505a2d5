"""The setup that `test_adopt.py` shares with other tests."""

import time
from collections.abc import Callable
from dataclasses import dataclass, field

import psycopg

from tests.hosts.machines import Founder
from tests.wait import until

DATA = "/var/lib/postgresql/15/main"
PASSWORD = "of the shop"
LOOK_S = 0.1
DEBIAN_S_SERVER = """set -e
export LC_ALL=C.UTF-8
if command -v pg_createcluster; then
    pg_createcluster 15 main
    systemctl daemon-reload
    systemctl enable --now postgresql
else
    apt-get update -q && apt-get install -q -y --no-install-recommends postgresql
fi
"""
"""Starts Debian's default cluster, on a host of either image.

It sets the locale because ssh passes on the tester's, which the host may not have.
"""


def a_server_as_people_have_it(me: Founder) -> None:
    """Set up Debian's PostgreSQL on ams, with a role, a table, an access rule and a setting."""
    me.hosts.ssh("ams", DEBIAN_S_SERVER, within_s=300)
    home = "/etc/postgresql/15/main"
    rule = "host shop shop 198.18.0.0/15 scram-sha-256"
    me.hosts.ssh(
        "ams",
        f"echo '{rule}' >> {home}/pg_hba.conf && echo \"listen_addresses = '*'\" "
        f"> {home}/conf.d/shop.conf && echo 'work_mem = 7MB' >> {home}/conf.d/shop.conf "
        "&& systemctl restart postgresql",
    )
    psql = "cd /tmp && runuser -u postgres -- psql -q"
    me.hosts.ssh(
        "ams",
        f"""{psql} -c "CREATE ROLE shop LOGIN PASSWORD '{PASSWORD}'" """
        f"""-c "CREATE DATABASE shop OWNER shop" """,
    )
    with connected(me, "ams") as shop:
        shop.execute("CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")


def connected(me: Founder, name: str) -> psycopg.Connection[tuple[object, ...]]:
    return psycopg.connect(
        host=me.hosts.machines[name].address,
        dbname="shop",
        user="shop",
        password=PASSWORD,
        autocommit=True,
        connect_timeout=2,
    )


Entrance = Callable[[], psycopg.Connection[tuple[object, ...]]]


@dataclass
class Customer:
    """A client that inserts one order after another, and remembers the acknowledged ones."""

    enters: Entrance
    bought: list[int] = field(default_factory=list)
    longest_s: float = 0.0
    leaving: bool = False

    def shops(self) -> None:
        last_s = time.monotonic()
        number = 10_000
        while not self.leaving:
            number += 1
            try:
                with self.enters() as shop:
                    shop.execute("INSERT INTO orders VALUES (%s)", (number,))
            except psycopg.OperationalError:
                time.sleep(LOOK_S)
                continue
            self.bought.append(number)
            self.longest_s = max(self.longest_s, time.monotonic() - last_s)
            last_s = time.monotonic()
            time.sleep(LOOK_S)

    async def sells_again(self, within_s: float = 60.0) -> float:
        """Wait for five more orders, and return how long that took."""
        began_s, before = time.monotonic(), len(self.bought)
        await until(lambda: len(self.bought) >= before + 5, "five more orders", within_s)
        return time.monotonic() - began_s


def orders(me: Founder, name: str) -> set[int]:
    with connected(me, name) as shop:
        return {int(str(row[0])) for row in shop.execute("SELECT id FROM orders").fetchall()}
