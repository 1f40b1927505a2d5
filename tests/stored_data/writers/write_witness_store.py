"""Writes `witness.tar.xz`: the witness's store, with the WAL of two segments.

`witness.json` has the SHA-256 of PostgreSQL's own WAL.  First run `cargo build -p flightmode-wal`.
"""

import hashlib
import json
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from ports import free_port
from postgres_servers import HOST, Server, give
from small_cluster import save_folder

from flightmode.model.lsn import Lsn
from flightmode.pki.authority import CertificateAuthority

SEGMENT_BYTES = 16 << 20
ORDER = "INSERT INTO orders SELECT generate_series(1, 200)"


def read_value(server, query):
    with server.connect() as connection:
        return next((row[0] for row in connection.execute(query)), None)


def start_program(stack, verb, **options):
    words = [word for name, value in options.items() for word in (f"--{name.replace('_', '-')}", str(value))]
    process = stack.enter_context(subprocess.Popen(["target/debug/flightmode-wal", verb, *words]))
    stack.callback(process.kill)


def copy_to_witness(server, base, begin):
    """Write orders, and return the position up to which the witness has them."""
    port = free_port()
    order = {"term": 3, "host": HOST, "port": port, "application_name": "wit", "keep_from": begin, "is_awaited": True}
    (base / "order").write_text(json.dumps(order))
    (base / "secret").write_text("the-secret\n")
    (base / "store").mkdir()
    authority = CertificateAuthority.create("shop")
    for name in ("ams", "wit"):
        authority.issue_node(name, [HOST]).save(base / f"{name}-tls", "node")
    with ExitStack() as stack:
        start_program(
            stack, "serve", host=HOST, port=port, tls_dir=base / "wit-tls", store_dir=base / "store", node="ams"
        )
        files = {f"{name}_file": base / name for name in ("secret", "order", "report")}
        start_program(
            stack, "send", socket=base / f".s.PGSQL.{server.port}", user="postgres", tls_dir=base / "ams-tls", **files
        )
        server.sql(ORDER, "SELECT pg_switch_wal()", ORDER)
        end = Lsn.parse(read_value(server, "SELECT pg_current_wal_flush_lsn()::text"))
        deadline_s = time.monotonic() + 60
        while not read_value(server, f"SELECT flush_lsn >= '{end}' FROM pg_stat_replication"):
            assert time.monotonic() < deadline_s, "the witness does not get the WAL"
            time.sleep(0.1)
    return end


with tempfile.TemporaryDirectory() as directory, ExitStack() as cleanup:
    base = Path(directory)
    give(base)
    server = Server(base, "ams", settings="wal_keep_size = '1GB'\n")
    cleanup.callback(server.kill)
    server.create()
    with (server.data / "pg_hba.conf").open("a") as rules:
        rules.write("local replication all trust\n")
    server.start()
    server.sql("SELECT pg_switch_wal()", "CREATE TABLE orders (id int)")
    begin = Lsn.parse(read_value(server, "SELECT pg_current_wal_flush_lsn()::text")) // SEGMENT_BYTES * SEGMENT_BYTES
    end = copy_to_witness(server, base, begin)
    names = [f"{1:08X}{number:016X}" for number in range(begin // SEGMENT_BYTES, end // SEGMENT_BYTES + 1)]
    wal = b"".join((server.data / "pg_wal" / name).read_bytes() for name in names)[: end - begin]
    facts = {"begin": begin, "end": end, "segments": names, "sha256": hashlib.sha256(wal).hexdigest()}
    save_folder(base / "store", Path(sys.argv[1], "witness"), facts)
