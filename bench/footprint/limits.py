"""Measures what the duty `limits` costs on a server with many tables and databases.

    ./dev bench limits [--tables 5000] [--databases 60]

Each table has a serial key and a foreign key.  Half of the tables are in one database.
"""

import asyncio
import os
import pwd
import resource
import secrets
import time
from collections.abc import Sequence

import psutil

from bench.harness import clean_exit
from bench.harness.postgres_servers import BIN, HOST, Server, eventually, room, server_user
from flightmode.health.resource_trends import HOUR_S, merge_with_history
from flightmode.model.monitoring.resource_limits import LimitMeasurements, LimitsReport
from flightmode.postgres.limits import measure_server_wide_usage as whole_server
from flightmode.postgres.limits.measure_per_database_usage import DatabaseLimits
from flightmode.postgres.settings import MONITOR, PostgresConfig
from flightmode.postgres.system.password_files import OWN
from flightmode.steward.monitors.resource_limits import EVERY_S
from flightmode.store import codec


def fill(server: Server, name: str, tables: int) -> None:
    server.sql(f"CREATE DATABASE {name} STRATEGY file_copy")
    with server.connect(dbname=name) as link:
        for n in range(tables):
            parent = f"parent int REFERENCES t{n // 2}"
            create = f"CREATE TABLE t{n} (id serial PRIMARY KEY, {parent})"
            link.execute(f"{create}; SELECT setval('t{n}_id_seq', {10**7 + n})".encode())


def cpu_s(server: Server) -> tuple[float, float]:
    """Return the CPU time of this process, and that of the server's sessions that have ended."""
    postmaster = psutil.Process(int((server.data / "postmaster.pid").read_text().split()[0]))
    eventually("the sessions end", lambda: "[local]" not in str([*map(_title, postmaster.children())]))
    own, theirs = resource.getrusage(resource.RUSAGE_SELF), postmaster.cpu_times()
    return own.ru_utime + own.ru_stime, theirs.children_user + theirs.children_system


def _title(process: psutil.Process) -> Sequence[str]:
    try:
        return process.cmdline()
    except psutil.Error:
        return ()


async def measure(server: Server, config: PostgresConfig) -> None:
    _, names = await whole_server.measure_server_limits(config)
    databases = [DatabaseLimits(config, oid, name) for oid, name in names.items()]
    found = LimitMeasurements()
    for what in ("the first minute", "a later minute", "a later minute"):
        before, longest_s = cpu_s(server), 0.0
        for _ in range(round(60 / EVERY_S)):
            found, _names = await whole_server.measure_server_limits(config)
        for database in databases:
            began_s = time.monotonic()
            found += await database.measure()
            longest_s = max(longest_s, time.monotonic() - began_s)
        merge_with_history(LimitMeasurements(), found, time.time())
        own, theirs = (b - a for a, b in zip(before, cpu_s(server), strict=True))
        print(f"{what}: CPU {own:.2f} s steward, {theirs:.2f} s PostgreSQL; ", end="")
        print(f"longest session {longest_s:.2f} s")
    kept = merge_with_history(LimitMeasurements(), found, time.time())
    for hour in range(200):
        kept = merge_with_history(kept, kept, time.time() + hour * HOUR_S)
    print(f"the record in etcd after a week: {len(codec.dump(LimitsReport('', 0, kept)))} bytes")


def main(tables: int = 5000, databases: int = 60) -> None:
    """Create the tables, and measure three minutes' work of the duty."""
    user = pwd.getpwnam(server_user() or pwd.getpwuid(os.geteuid()).pw_name)
    with room("fm-limits-") as base:
        server = Server(base, "primary")
        server.create()
        server.start()
        try:
            fill(server, "large", tables // 2)
            for n in range(1, databases):
                fill(server, f"small{n}", -(-tables // 2 // (databases - 1)))
            (base / OWN[MONITOR]).write_text(secrets.token_hex())
            config = PostgresConfig(
                name="primary",
                host=HOST,
                port=server.port,
                data_dir=server.data,
                bin_dir=BIN,
                socket_dir=base,
                secrets_dir=base,
                log=server.log,
                tls_dir=None,
                peers=(),
                parameters=(),
                hba=(),
                user=user.pw_name,
                uid=user.pw_uid,
                gid=user.pw_gid,
                pg_major=15,
            )
            asyncio.run(measure(server, config))
        finally:
            server.stop(immediate=True)


if __name__ == "__main__":
    clean_exit.run(main)
