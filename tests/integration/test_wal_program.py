"""The witness's copy equals PostgreSQL's WAL, and a witness in trouble holds nothing up."""

import asyncio
import json
import os
import shutil
import signal
import socket
import ssl
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
from cryptography import x509

from bench.harness.postgres_servers import HOST, Server, give
from flightmode.errors import WitnessWalUnavailable
from flightmode.model.backups.witness_wal import FetchedWal
from flightmode.model.wal.timeline import parse_history_file
from flightmode.pki.authority import CertificateAuthority
from flightmode.pki.revocation import revoke_at_etcd
from flightmode.witness_wal.commands import directory_source
from flightmode.witness_wal.fetch import check_tail, fetch_wal, list_logs
from tests.integration.wal_program import NAME, ROW, WalRig, kill_process, read_position, read_value, start_wal_rig
from tests.wait import until_blocking

pytestmark = pytest.mark.integration
slow = pytest.mark.slow

KNOWN = "a row that the witness must not read"
ORDER = f"INSERT INTO orders VALUES ('{KNOWN}')"
NEXT_SEGMENT = (ORDER, "SELECT pg_switch_wal()", ORDER)
WAITS = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


@pytest.fixture(params=["15", pytest.param("18", marks=slow), pytest.param("19", marks=slow)])
def rig(request: pytest.FixtureRequest) -> Iterator[WalRig]:
    with start_wal_rig(request.param) as made:
        yield made


def fetch(rig: WalRig, source: list[str] | None = None) -> tuple[FetchedWal, Path]:
    into = rig.base / "fetched"
    shutil.rmtree(into, ignore_errors=True)
    return asyncio.run(fetch_wal(source or rig.source(), [rig.secret], into)), into


def check_copy(rig: WalRig, server: Server, source: list[str] | None = None) -> FetchedWal:
    """Compare each fetched file with the server's file of that name."""
    end = rig.await_flush(server)
    fetched, into = fetch(rig, source)
    assert (fetched.end >= end, fetched.problem) == (True, None)
    segments, size = sorted(into.glob("?" * 24), key=lambda path: path.name[8:]), fetched.segment_bytes
    assert len(segments) == (fetched.end - 1) // size - fetched.begin // size + 1
    for number, path in enumerate(segments):
        length = min(size, fetched.end - fetched.begin - number * size)
        theirs = (server.data / "pg_wal" / path.name).read_bytes()[:length].ljust(size, b"\0")
        is_equal = path.read_bytes() == theirs
        assert is_equal, path.name
    return fetched


def set_names(server: Server, names: str) -> None:
    server.sql(f"ALTER SYSTEM SET synchronous_standby_names = '{names}'", "SELECT pg_reload_conf()")
    until_blocking(lambda: read_value(server, "SHOW synchronous_standby_names") == names, "it is reloaded")
    server.sql("CHECKPOINT")


def test_the_copy_is_equal_and_a_known_row_is_in_no_file_of_the_witness(rig: WalRig) -> None:
    rig.write_order(rig.ams)
    rig.ams.sql(ORDER)
    check_copy(rig, rig.ams)
    stored = [path.read_bytes() for path in rig.store_dir.rglob("*") if path.is_file()]
    assert any(KNOWN.encode() in path.read_bytes() for path in (rig.base / "fetched").iterdir())
    assert not any(KNOWN.encode() in content for content in stored)
    assert read_value(rig.ams, "SELECT count(*) FROM pg_replication_slots") == 0


@slow
@pytest.mark.parametrize("level", ["on", "remote_apply"])
def test_waiting_commits_go_on_at_the_new_names_but_only_after_the_flush(rig: WalRig, level: str) -> None:
    rig.write_order(rig.ams)
    set_names(rig.ams, "nobody")
    with ThreadPoolExecutor(1) as pool:
        try:
            commit = pool.submit(rig.ams.sql, f"SET synchronous_commit = {level}", ORDER)
            until_blocking(lambda: read_value(rig.ams, WAITS), "the commit waits")
            rig.await_flush(rig.ams)
            # No WAL follows, so only a reply of the idle sender can end the wait.
            rig.ams.sql(f"ALTER SYSTEM SET synchronous_standby_names = '{NAME}'", "SELECT pg_reload_conf()")
            commit.result(timeout=3)

            rig.freeze_store()
            commit = pool.submit(rig.ams.sql, f"SET synchronous_commit = {level}", ORDER)
            until_blocking(lambda: read_value(rig.ams, WAITS), "the commit waits")
            with pytest.raises(TimeoutError):
                commit.result(timeout=1)
            rig.store.send_signal(signal.SIGCONT)
            commit.result(timeout=10)
        finally:
            rig.ams.kill()


@pytest.mark.timing
def test_a_silent_witness_does_not_hold_a_fast_shutdown(rig: WalRig) -> None:
    rig.write_order(rig.ams)
    rig.await_flush(rig.ams)
    rig.freeze_store()
    rig.ams.sql(ORDER)
    began_s = time.monotonic()
    rig.ams.stop()
    # Otherwise it would end with the sender's limit of 10 s.
    assert time.monotonic() - began_s < 8


@slow
def test_the_witness_says_why_it_drops_a_silent_connection(rig: WalRig) -> None:
    rig.write_order(rig.ams)
    rig.await_flush(rig.ams)
    with socket.create_connection((HOST, rig.port)):
        until_blocking(lambda: "silent for too long" in (rig.base / "serve.log").read_text(), "the reason is logged")


@slow
def test_one_log_goes_on_after_restarts_and_a_torn_end(rig: WalRig) -> None:
    rig.write_order(rig.ams)
    rig.await_flush(rig.ams)
    kill_process(rig.store)
    last = max(rig.store_dir.glob("*/*.pieces"))
    last.write_bytes(last.read_bytes()[:-3])
    rig.ams.sql(*NEXT_SEGMENT)
    rig.start_store()
    rig.await_flush(rig.ams)
    rig.ams.kill()
    rig.ams.start()
    rig.ams.sql(ORDER)
    check_copy(rig, rig.ams)
    check_copy(rig, rig.ams, directory_source(rig.store_dir))
    assert [log["log"] for log in rig.list_logs()] == [1]


@slow
@pytest.mark.parametrize(("timeline", "terms"), [(2, [2]), (3, [1, 2])])
def test_a_new_timeline_begins_before_its_fork_although_the_witness_was_ahead(
    rig: WalRig, timeline: int, terms: list[int]
) -> None:
    """A forced failover skips a number.  The witness then keeps the commits after the fork."""
    fra = rig.add_server("fra")
    fra.copy(rig.ams)
    fra.start()
    begin = read_position(rig.ams)
    rig.write_order(rig.ams, keep_from=begin)
    rig.ams.sql(*NEXT_SEGMENT)
    until_blocking(lambda: read_value(fra, "SELECT count(*) FROM orders"), "fra has the rows", equals=2)
    fra.stop()
    rig.ams.sql(*NEXT_SEGMENT)
    rig.await_flush(rig.ams)
    rig.ams.kill()
    kill_process(rig.sender)
    fra.start()
    fra.sql("ALTER SYSTEM SET recovery_target_timeline = current")
    fra.stop()
    fra.start()
    for skipped in range(2, timeline):
        (placeholder := fra.data / f"pg_wal/{skipped:08X}.history").touch()
        give(placeholder)
    fra.promote()
    until_blocking(lambda: not fra.in_recovery, "fra is promoted")
    fra.sql(ORDER)
    rig.write_order(fra, term=2, keep_from=begin)
    rig.start_sender(fra)
    fetched = check_copy(rig, fra)
    names = sorted(path.name[:8] for path in (rig.base / "fetched").glob("?" * 24))
    assert (fetched.timeline, names[0], names[-1]) == (timeline, "00000001", f"{timeline:08X}")
    history = f"{timeline:08X}.history"
    assert (rig.base / "fetched" / history).read_bytes() == (fra.data / "pg_wal" / history).read_bytes()
    until_blocking(lambda: [log["term"] for log in rig.list_logs()], "the logs", equals=terms)


@slow
@pytest.mark.parametrize("term", [1, 2])
def test_a_primary_that_was_reset_to_a_snapshot_is_not_spliced(rig: WalRig, term: int) -> None:
    begin, snapshot = read_position(rig.ams), rig.base / "snapshot"
    rig.ams.stop()
    subprocess.run(["cp", "-a", rig.ams.data, snapshot], check=True)
    rig.ams.start()
    rig.write_order(rig.ams, keep_from=begin)
    rig.ams.sql(ORDER)
    rig.await_flush(rig.ams)
    kill_process(rig.sender)
    rig.ams.kill()
    shutil.rmtree(rig.ams.data)
    snapshot.rename(rig.ams.data)
    rig.ams.start()
    rig.ams.sql("INSERT INTO orders SELECT 'other' FROM generate_series(1, 1000)")
    rig.write_order(rig.ams, term, keep_from=begin)
    rig.start_sender(rig.ams)
    check_copy(rig, rig.ams)
    assert len(rig.list_logs()) == 2
    assert [path.parent.name for path in rig.store_dir.glob("*/kept")] == ["0000000001"]


@slow
def test_a_new_log_begins_if_the_primary_lacks_the_wanted_wal_or_the_secret_changes(rig: WalRig) -> None:
    begin = read_position(rig.ams)
    rig.ams.sql("ALTER SYSTEM SET wal_keep_size = 0", "SELECT pg_reload_conf()", *NEXT_SEGMENT, "CHECKPOINT")
    rig.ams.sql(*NEXT_SEGMENT, "CHECKPOINT")
    oldest = read_position(rig.ams)
    rig.ams.sql(*NEXT_SEGMENT, *NEXT_SEGMENT)
    rig.write_order(rig.ams, keep_from=begin)
    assert begin < check_copy(rig, rig.ams).begin <= oldest
    before = rig.list_logs()[-1]["log"]
    rig.secret.write_text("a new secret")
    until_blocking(lambda: rig.list_logs()[-1]["log"] > before, "a new log begins")
    check_copy(rig, rig.ams)
    rig.secret.with_name("wrong").write_text("the secret")
    with pytest.raises(WitnessWalUnavailable, match="another secret"):
        asyncio.run(fetch_wal(rig.source(), [rig.secret.with_name("wrong")], rig.base / "never"))


@slow
def test_a_full_witness_says_so_and_leaves(rig: WalRig) -> None:
    kill_process(rig.store)
    rig.start_store("--most-bytes", 1000)
    rig.write_order(rig.ams)
    until_blocking(lambda: "has reached the limit" in rig.read_problem(), "the sender reports it")
    until_blocking(lambda: read_value(rig.ams, f"SELECT count(*) {ROW}"), "the walsenders", equals=0)


@slow
def test_a_damaged_piece_ends_the_fetch_with_a_reason(rig: WalRig) -> None:
    rig.write_order(rig.ams)
    rig.ams.sql(*NEXT_SEGMENT)
    end = rig.await_flush(rig.ams)
    first = min(rig.store_dir.glob("*/*.pieces"))
    first.write_bytes(first.read_bytes()[:-1])
    fetched, _ = fetch(rig)
    assert fetched.end < end
    assert "damaged" in (fetched.problem or "")


@slow
def test_only_a_database_node_s_certificate_is_admitted(rig: WalRig) -> None:
    rig.write_order(rig.ams)
    rig.await_flush(rig.ams)
    with pytest.raises(WitnessWalUnavailable, match="does not know this certificate"):
        fetch(rig, rig.source("wit"))


@slow
def test_a_revoked_certificate_is_refused_although_it_has_a_node_s_name(rig: WalRig) -> None:
    (rig.base / "ca" / "apps").mkdir(parents=True)
    CertificateAuthority.create("shop").save(rig.base / "ca")
    kill_process(rig.store)
    rig.start_store("--crl-file", rig.base / "ca" / "apps" / "retired.crl")
    rig.write_order(rig.ams)
    rig.await_flush(rig.ams)
    revoke_at_etcd(rig.base, "wit", x509.load_pem_x509_certificate((rig.base / "wit-tls" / "node.crt").read_bytes()))
    fetch(rig)
    revoke_at_etcd(rig.base, "ams", x509.load_pem_x509_certificate((rig.base / "ams-tls" / "node.crt").read_bytes()))
    with pytest.raises(WitnessWalUnavailable, match="does not know this certificate"):
        fetch(rig)


@slow
def test_the_sender_follows_a_new_term_and_rests_without_an_order(rig: WalRig) -> None:
    rig.write_order(rig.ams)
    rig.await_flush(rig.ams)
    rig.write_order(rig.ams, term=2)
    until_blocking(lambda: [log["term"] for log in rig.list_logs()], "the logs", equals=[2])
    (rig.base / "order.json").unlink()
    until_blocking(lambda: read_value(rig.ams, f"SELECT count(*) {ROW}"), "the walsenders", equals=0)


def encode_control(control: object) -> bytes:
    body = json.dumps(control).encode()
    return b"c" + len(body).to_bytes(4) + body


def encode_flushed(end: int) -> bytes:
    return encode_control({"flushed": {"begin": 0, "end": end, "older_logs": 0}})


@contextmanager
def play_witness(rig: WalRig) -> Iterator[tuple[ssl.SSLSocket, int]]:
    """Take the store's place until the sender has sent WAL.  Also yield where that begins."""
    kill_process(rig.store)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(rig.base / "wit-tls" / "node.crt", rig.base / "wit-tls" / "node.key")
    begin = int(read_position(rig.ams)) >> 24 << 24
    with socket.create_server((HOST, rig.port)) as listener:
        listener.settimeout(20)
        rig.write_order(rig.ams, keep_from=begin)
        with context.wrap_socket(listener.accept()[0], server_side=True) as witness:
            witness.sendall(encode_control("end") + encode_flushed(begin))
            while not (record := witness.recv(1 << 16)).startswith(b"p"):
                assert record, "the sender has left"
            yield witness, begin


@slow
def test_wal_that_is_sent_but_unflushed_is_not_confirmed(rig: WalRig) -> None:
    with play_witness(rig) as (witness, begin):
        witness.sendall(encode_flushed(begin))
        until_blocking(lambda: read_value(rig.ams, f"SELECT max(flush_lsn) - '0/0' {ROW}"), "confirmed", equals=begin)


@slow
@pytest.mark.parametrize(("ahead", "problem"), [(0, "more often than it is asked"), (1 << 30, "unexpected message")])
def test_the_sender_leaves_a_witness_that_floods_it_or_confirms_unsent_wal(
    rig: WalRig, ahead: int, problem: str
) -> None:
    with play_witness(rig) as (witness, begin):
        witness.sendall(encode_flushed(begin + ahead) * 250)
        until_blocking(lambda: problem in rig.read_problem(), "the sender has left")


@slow
def test_a_new_term_that_lacks_the_needed_wal_is_joined_to_the_older_log(rig: WalRig) -> None:
    begin = read_position(rig.ams)
    rig.write_order(rig.ams, keep_from=begin)
    rig.ams.sql("ALTER SYSTEM SET wal_keep_size = 0", "SELECT pg_reload_conf()", *NEXT_SEGMENT)
    before = check_copy(rig, rig.ams)
    first = min((rig.base / "fetched").iterdir())
    content = first.read_bytes()
    rig.ams.sql("CHECKPOINT", "CHECKPOINT")
    assert not (rig.ams.data / "pg_wal" / first.name).exists()
    rig.write_order(rig.ams, term=2, keep_from=0)
    until_blocking(lambda: rig.list_logs()[-1], "a new log", holds=lambda x: x["term"] == 2 and x["end"] > before.end)
    after, _ = fetch(rig)
    assert (after.term, after.begin, first.read_bytes() == content) == (2, before.begin, True)
    rig.write_order(rig.ams, term=2)
    until_blocking(lambda: [log["term"] for log in rig.list_logs()], "the older log to go", equals=[2])


@slow
@pytest.mark.parametrize("is_whole", [True, False])
def test_a_log_beyond_a_start_stays_only_with_a_whole_record(rig: WalRig, is_whole: bool) -> None:
    begin, wal = read_position(rig.ams), rig.ams.data / "pg_wal"
    rig.write_order(rig.ams, keep_from=begin)
    rig.ams.sql(*NEXT_SEGMENT)
    text = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 25000) n)"
    name = read_value(rig.ams, f"SELECT pg_walfile_name(pg_logical_emit_message(true, 'a', {text}))")
    rig.await_flush(rig.ams)
    rig.ams.kill()
    kill_process(rig.sender)
    with (wal / str(name)).open("r+b") as file:
        file.seek(80 * 8192)
        file.write(bytes(40 * 8192))
    if not is_whole:
        last = max(rig.store_dir.glob("*/*.pieces"))
        os.truncate(last, last.stat().st_size * 3 // 4)
    for path in (wal / "00000002.history", rig.ams.data / "standby.signal"):
        path.touch()
        give(path)
    with (rig.ams.data / "postgresql.auto.conf").open("a") as settings:
        settings.write("recovery_target_timeline = current\n")
    rig.ams.start()
    rig.ams.promote()
    until_blocking(lambda: not rig.ams.in_recovery, "it is promoted")
    rig.ams.sql(ORDER)
    rig.write_order(rig.ams, term=2, keep_from=begin)
    rig.start_sender(rig.ams)
    rig.await_flush(rig.ams)
    (fork,) = parse_history_file(3, (wal / "00000003.history").read_text()).ancestors
    older, _ = asyncio.run(list_logs(rig.source()))
    assert asyncio.run(check_tail(rig.source(), rig.secret, older, fork.end)) == is_whole
    until_blocking(lambda: len(rig.list_logs()), "the logs", equals=1 + is_whole)
