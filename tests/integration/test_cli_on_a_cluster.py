"""The operator's commands on a real cluster: etcd, PostgreSQL, fences and agents on loopback."""

import json
import os
import pwd
import re
import shutil
import subprocess
import time
from collections.abc import AsyncIterator
from pathlib import Path

import asyncssh
import pytest
import pytest_asyncio

from flightmode.api.routes.record_operator_request import read_request_progress, store_request
from flightmode.config import etcd_endpoints
from flightmode.demo.cluster.host_names import NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.model.cluster.cluster_state import ClusterRequest, RequestKind, RequestOutcome
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.pki import client_context
from flightmode.postgres.adopt.obstacles import inspect_for_adoption
from flightmode.store.etcd import EtcdStore
from tests.integration import live_cluster
from tests.integration.cli_on_a_cluster_setup import misses
from tests.integration.live_cluster import SLOW_DETECTION, TIMING, Live
from tests.integration.ssh_server import listen_for_ssh
from tests.wait import until

BIN = Path("/usr/lib/postgresql/15/bin")

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.timeout(240),
    pytest.mark.skipif(
        not BIN.exists() or shutil.which("etcd") is None,
        reason="PostgreSQL 15 and etcd are needed",
    ),
]

PATIENT = {**SLOW_DETECTION, "standby_silent_s": 4.0}
"""`reinit` copies only after the leader has dropped the standby, which takes `standby_silent_s`."""

detects_failures = pytest.mark.parametrize("unborn", [TIMING], indirect=True, ids=["fast detection"])


async def refuses_an_unsigned_failover(person: Live) -> None:
    """Write the order straight to etcd, as a member without the key could."""
    tls = client_context(person.cluster.directory / "operator", "client")
    store = EtcdStore(etcd_endpoints(person.cluster.config), tls, clock=time.monotonic)
    order = ClusterRequest("unsigned", RequestKind.FAILOVER, "fra", "operator", time.time() + 120)

    async def read_outcome() -> RequestOutcome | None:
        return (await read_request_progress(store, "demo", order.id)).outcome

    try:
        await store_request(store, "demo", order, time.time())
        outcome = await until(read_outcome)
    finally:
        await store.close()
    assert (outcome.ok, "FM628" in outcome.why) == (False, True)


@pytest_asyncio.fixture
async def unborn(request: pytest.FixtureRequest) -> AsyncIterator[Live]:
    """Three nodes with their files, and nothing started."""
    timing = getattr(request, "param", PATIENT)
    async with live_cluster.unborn(LoopbackLab, timing=timing) as made:
        yield made


@pytest_asyncio.fixture
async def person(unborn: Live) -> Live:
    await unborn.cluster.start()
    return unborn


async def test_every_verb_does_what_it_says(person: Live) -> None:
    status = (await person.done("status", "--json")).json
    assert (status["writes"], status["reads"]) == ("ams", ["fra"])

    paused = (await person.done("pause", "--for", "10m")).out
    assert re.search(r"no failover and no fencing until .*\d\d:\d\d:\d\d", paused)
    refused = await person.types("switchover")
    assert (refused.status, "the cluster is paused" in refused.err) == (1, True)
    await person.done("resume")

    switched = await person.done("switchover", "--to", "fra")
    assert "fra leads term 2" in switched.out
    assert " s  " in switched.err, "it tells what happens"
    await person.cluster.wait_until(lambda picture: picture.is_healthy, "ams to follow")
    status = (await person.done("status", "--json")).json
    assert (status["writes"], status["state"]["sync"]) == ("fra", ["ams"])
    assert status["state"]["reason"] == "switchover asked for by operator"

    before = person.cluster.postmaster_pid("ams")
    await person.done("restart", "ams")
    assert person.cluster.postmaster_pid("ams") != before
    await person.done("reload")

    await person.cluster.wait_until(lambda picture: picture.is_healthy, "ams to be in sync again")
    await person.done("reinit", "ams", "--yes")
    kept = [each.name for each in (person.cluster.directory / "ams").iterdir()]
    assert len([name for name in kept if name.startswith("data")]) == 2, "the old one is kept"
    await person.cluster.wait_until(lambda picture: picture.is_healthy, "ams to be in sync again")
    refused = await person.types("failover", "--accept-data-loss", "--yes")
    assert (refused.status, "error FM524" in refused.err) == (1, True)

    logged = (await person.done("logs", "--postgres", "--node", "ams", "--json")).json
    assert Path(logged["file"]) == person.cluster.directory / "ams" / "state" / "postgres.log"
    assert any("database system is ready" in line for line in logged["lines"])

    why = (await person.done("why", "--node", "fra", "--count", "500", "--json")).json
    assert "leading: promote" in {each["rule"] for each in why}
    for name in NODES:
        journal = person.cluster.directory / name / "state" / "journal.jsonl"
        assert "0 would be different today" in (await person.done("replay", journal)).out


@detects_failures
async def test_a_person_may_accept_a_loss_that_the_machine_must_not(person: Live) -> None:
    await person.lab.power_off("fra")
    await person.cluster.wait_until(lambda picture: picture.state.mode == "solo", "ams to go solo")
    await person.lab.power_off("ams")
    await person.cluster.power_on("fra")

    # A failover is refused while the leader may be alive.
    await misses(person, "ams", ", which had no synchronous standby, is silent")
    await refuses_an_unsigned_failover(person)
    refused = await person.types("failover")
    assert (refused.status, "--accept-data-loss" in refused.err) == (64, True)
    forced = await person.done("failover", "--accept-data-loss", "--yes", "--to", "fra")
    assert "promoting fra: what it may lack" in forced.err
    assert (await person.done("status", "--json")).json["writes"] == "fra"
    told = (await person.done("why", "--node", "fra", "--json")).json
    assert "operator accepted a loss of data" in json.dumps(told)


@detects_failures
async def test_in_a_pause_a_person_can_replace_a_primary_whose_host_is_gone(person: Live) -> None:
    """Only the leader can end a pause early.  The standby has every commit."""
    await person.done("pause", "--for", "2h")
    await person.lab.power_off("ams")
    await misses(person, "ams", " is silent")
    forced = await person.done("failover", "--accept-data-loss", "--yes")
    assert "fra has every acknowledged commit: nothing is lost" in " ".join(forced.err.split())
    await person.done("resume")
    status = (await person.done("status", "--json")).json
    assert (status["writes"], status["state"]["paused_until_wall_s"]) == ("fra", None)


def as_postgres(program: str, *words: object) -> str:
    user = pwd.getpwnam("postgres").pw_uid if os.geteuid() == 0 else None
    argv = [str(BIN / program), *map(str, words)]
    done = subprocess.run(argv, user=user, cwd="/", check=True, capture_output=True, timeout=60)
    return done.stdout.decode()


async def test_a_database_that_others_made_is_taken_over_with_its_rows(unborn: Live) -> None:
    home = unborn.cluster.directory / "ams"
    data, sockets = home / "data", home / "run"
    as_postgres("initdb", "--pgdata", data, "--username=postgres", "--no-sync")
    options = f"-c listen_addresses='' -c unix_socket_directories='{sockets}'"
    as_postgres("pg_ctl", "start", "--wait", "-D", data, "-o", options, "-l", home / "old.log")
    sql = "CREATE TABLE heirloom AS SELECT generate_series(1, 1000) AS n"
    local = (f"--host={sockets}", "--username=postgres", "--no-psqlrc", "--tuples-only")
    as_postgres("psql", *local, f"--command={sql}")
    as_postgres("pg_ctl", "stop", "--wait", "-D", data)
    assert inspect_for_adoption(data, bin_dir=BIN).data.is_cleanly_shut_down

    await unborn.cluster.start()
    picture = await unborn.cluster.wait_until(lambda picture: picture.is_healthy, "both nodes to serve")
    assert picture.state.leader == "ams"
    standby = unborn.cluster.directory / "fra" / "run"
    count = as_postgres("psql", f"--host={standby}", *local[1:], "--command=SELECT count(*) FROM heirloom")
    assert int(count) == 1000


class Door(asyncssh.SSHServer):
    """An SSH server that needs no login, and forwards every connection."""

    def begin_auth(self, username: str) -> bool:
        return False

    def connection_requested(self, dest_host: str, dest_port: int, orig_host: str, orig_port: int) -> bool:
        return True


async def test_a_node_whose_address_was_edited_is_refused_before_anything_is_changed(
    person: Live,
) -> None:
    """Two machines of one name could both take writes."""
    key = asyncssh.generate_private_key("ssh-ed25519")
    # Each host is asked first which release it runs.  These have none.
    options = {"server_factory": Door, "server_host_keys": [key], "process_factory": lambda process: process.exit(0)}
    async with listen_for_ssh("0.0.0.0", 0, **options) as door:
        right = f"{person.toml.read_text()}\n[provision]\nssh_port = {door.get_port()}\n"
        fra = load_cluster_dir(person.toml).config.nodes["fra"].host
        moved = right.replace(f'"{fra}"', '"127.99.0.2"')
        assert moved != right
        verbs = (
            ("provision",),
            ("config", "apply"),
            ("node", "replace", "wit", "--by", "w=127.99.0.9"),
        )
        for verb, *words in verbs:
            person.toml.write_text(moved)
            refused = await person.types(verb, *words)
            assert f"etcd has fra at https://{fra}:" in refused.err, refused.err
            assert "but flightmode.toml says https://127.99.0.2:" in refused.err
            assert "node replace fra --by NEW=HOST" in refused.err
            assert person.toml.read_text() == moved
        person.toml.write_text(right)
        # With the right address, it fails later: this test has no files for the hosts.
        assert "but flightmode.toml" not in (await person.types("provision")).err
