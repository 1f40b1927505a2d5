"""Loads a contestant and measures its cost, with pgbench, or raw clients where pgbench can't."""

import hashlib
import hmac
import os
import re
import signal
import socket
import ssl
import struct
import subprocess
import time
from base64 import b64decode, b64encode
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench.harness.postgres_servers import BIN, HOST
from bench.pooling.proxy_peers import built

SALT = b"flightmode-bench"
ITERATIONS = 1
"""What a client has to compute of its password would drown the proxy's work."""
PASSWORD = b"a bench has no secrets"


@dataclass(frozen=True)
class Run:
    """One run of pgbench."""

    tps: float
    transactions: int
    latencies_us: Sequence[int]
    cpu_us: float
    """CPU time of the contestant per transaction."""
    server_cpu_us: float
    """CPU time of the servers per transaction."""


def cpu_ns(pids: Sequence[int]) -> int:
    """CPU time of all threads of these processes so far."""
    total = 0
    for pid in pids:
        for task in Path(f"/proc/{pid}/task").iterdir():
            total += int((task / "schedstat").read_text().split()[0])
    return total


def family_cpu_ns(parent: int) -> int:
    """CPU time of a process and its children so far, including those that have ended."""
    listed = Path(f"/proc/{parent}/task/{parent}/children")
    while True:
        children = listed.read_text()
        ticks = Path(f"/proc/{parent}/stat").read_text().rpartition(")")[2].split()[13:15]
        try:
            living = cpu_ns([parent, *map(int, children.split())])
        except FileNotFoundError, ProcessLookupError:
            continue  # A child has just ended, so its time has moved to the parent.
        return living + sum(map(int, ticks)) * 10**9 // os.sysconf("SC_CLK_TCK")


def pgbench(
    port: int,
    pids: Sequence[int],
    *,
    mode: str,
    clients: int,
    seconds: float = 0.0,
    transactions: int = 0,
    log_in: Path | None = None,
    script: Path | None = None,
    tls: bool = False,
    postmasters: Sequence[int] = (),
) -> Run:
    """One SELECT each, or a `script`; every latency as well if there is a place to log them."""
    how = ["-T", str(max(1, round(seconds)) + 60 * tls)] if not transactions else ["-t", str(transactions)]
    what = ["-f", str(script)] if script else ["-S"]
    log = ["-l", f"--log-prefix={log_in / 'txn'}"] if log_in else []
    # A thread blocks while it prepares.  Its other clients may hold all servers in open blocks.
    threads = clients if mode == "prepared" and script and "BEGIN" in script.read_text() else 1
    argv = [*what, "-M", mode, "-c", str(clients), "-j", str(threads), *how, *log]
    with subprocess.Popen(
        [BIN / "pgbench", "-n", *argv, "-h", HOST, "-p", str(port), "-U", "postgres", "postgres"],
        env=os.environ | {"PGSSLMODE": "require" if tls else "disable", "PGPASSWORD": PASSWORD.decode()},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        # pgbench opens all connections before its first transaction.  Logins must not count as the cost of those.
        files = Path(f"/proc/{process.pid}/fd")
        while tls and process.poll() is None and len(list(files.iterdir())) < 3 + clients:
            time.sleep(0.002)
        before = cpu_ns(pids), sum(map(family_cpu_ns, postmasters))
        if tls and not transactions:
            # pgbench's own time includes its logins.  It takes this signal for the end of that time.
            time.sleep(max(1, seconds))
            process.send_signal(signal.SIGALRM)
        printed, wrong = process.communicate()
    own, servers = cpu_ns(pids) - before[0], sum(map(family_cpu_ns, postmasters)) - before[1]
    if process.returncode != 0 or "aborted" in wrong:
        raise RuntimeError(f"pgbench: {wrong[-500:]}")
    count = int(_find(r"actually processed: (\d+)", printed))
    tps = float(_find(r"tps = ([\d.]+)", printed))
    return Run(tps, count, _latencies(log_in) if log_in else (), own / 1e3 / count, servers / 1e3 / count)


def _find(pattern: str, text: str) -> str:
    found = re.search(pattern, text)
    if found is None:
        raise RuntimeError(f"pgbench says something new: {text[-500:]}")
    return found[1]


def _latencies(folder: Path) -> list[int]:
    """In microseconds; the first tenth of them, which connects and warms up, is left out."""
    read: list[int] = []
    for path in folder.glob("txn.*"):
        read += [int(line.split()[2]) for line in path.read_text().splitlines()]
        path.unlink()
    return read[len(read) // 10 :]


def quantile(figures: Sequence[float], share: float) -> float:
    ordered = sorted(figures)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))] if ordered else float("nan")


def syscalls_per_transaction(port: int, pid: int, *, transactions: int, clients: int = 1) -> float:
    """Counted by strace over a known number of transactions."""
    tracer = subprocess.Popen(["strace", "-f", "-c", "-qq", "-p", str(pid)], stderr=subprocess.PIPE, text=True)
    try:
        _until_traced(pid)
        run = pgbench(port, [], mode="prepared", clients=clients, transactions=transactions // clients)
    finally:
        tracer.send_signal(2)
        _, told = tracer.communicate(timeout=20)
    total = [line for line in told.splitlines() if line.rstrip().endswith("total")]
    fields = total[0].split()
    return int(fields[3]) / run.transactions


def _until_traced(pid: int) -> None:
    until = time.monotonic() + 5
    while "TracerPid:\t0" in Path(f"/proc/{pid}/status").read_text():
        if time.monotonic() > until:
            raise TimeoutError("strace does not attach")
        time.sleep(0.01)


def rss_bytes(pids: Sequence[int]) -> int:
    total = 0
    for pid in pids:
        status = Path(f"/proc/{pid}/status").read_text()
        total += int(_find(r"VmRSS:\s+(\d+) kB", status)) * 1024
    return total


def settled_rss_bytes(pids: Sequence[int], within_s: float = 5.0) -> int:
    """Once it has not changed for half a second: buffers of idle clients may be given back."""
    until = time.monotonic() + within_s
    seen = [rss_bytes(pids)]
    while time.monotonic() < until and not (len(seen) > 10 and len(set(seen[-10:])) == 1):
        time.sleep(0.05)
        seen.append(rss_bytes(pids))
    return seen[-1]


# ------------------------------------------------------------------ raw clients


def startup(user: str = "postgres", database: str = "postgres") -> bytes:
    body = struct.pack("!i", 196608)
    for word in ("user", user, "database", database):
        body += word.encode() + b"\0"
    body += b"\0"
    return struct.pack("!i", len(body) + 4) + body


def query(text: str) -> bytes:
    body = text.encode() + b"\0"
    return b"Q" + struct.pack("!i", len(body) + 4) + body


@contextmanager
def idle_clients(port: int, count: int, tls: ssl.SSLContext | None) -> Iterator[None]:
    """That many clients that are logged in, asked one thing, and are silent from then on."""
    clients: list[socket.socket] = []
    try:
        for _ in range(count):
            client = connect(port, tls)
            log_in(client)
            client.sendall(query("SELECT 1"))
            read_until_ready(client)
            clients.append(client)
        yield
    finally:
        for client in clients:
            client.close()


def connect(port: int, tls: ssl.SSLContext | None) -> socket.socket:
    plain = socket.create_connection((HOST, port), timeout=20)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if tls is None:
        return plain
    plain.sendall(struct.pack("!ii", 8, 80877103))
    if plain.recv(1) != b"S":
        raise RuntimeError("no TLS here")
    return tls.wrap_socket(plain, server_hostname="localhost")


def message(client: socket.socket) -> tuple[bytes, bytes]:
    head = _exactly(client, 5)
    body = _exactly(client, struct.unpack("!i", head[1:])[0] - 4)
    if head[:1] == b"E":
        raise RuntimeError(body.replace(b"\0", b" ").decode(errors="replace"))
    return head[:1], body


def _exactly(client: socket.socket, count: int) -> bytes:
    got = b""
    while len(got) < count:
        more = client.recv(count - len(got))
        if not more:
            raise ConnectionError("closed")
        got += more
    return got


def read_until_ready(client: socket.socket) -> None:
    """All that has come may be read at once: nothing follows a ReadyForQuery by itself."""
    seen = b""
    while seen[-6:-1] != b"Z\0\0\0\x05":
        more = client.recv(65536)
        if not more:
            raise ConnectionError("closed")
        seen += more


def log_in(client: socket.socket) -> None:
    """As it is asked: at once, or by SCRAM-SHA-256."""
    client.sendall(startup())
    kind, body = message(client)
    (asked,) = struct.unpack("!i", body[:4])
    if kind == b"R" and asked == 10:
        _scram(client, Keys.of(PASSWORD))
    read_until_ready(client)


@dataclass(frozen=True)
class Keys:
    """What follows from a password (RFC 5802)."""

    client_key: bytes
    stored_key: bytes
    server_key: bytes

    @classmethod
    def of(cls, password: bytes) -> Keys:
        salted = hashlib.pbkdf2_hmac("sha256", password, SALT, ITERATIONS)
        client_key = hmac.digest(salted, b"Client Key", "sha256")
        server_key = hmac.digest(salted, b"Server Key", "sha256")
        return cls(client_key, hashlib.sha256(client_key).digest(), server_key)

    def secret(self) -> str:
        """As PostgreSQL writes it into pg_authid."""
        stored, server = b64encode(self.stored_key), b64encode(self.server_key)
        return f"SCRAM-SHA-256${ITERATIONS}:{b64encode(SALT).decode()}${stored.decode()}:{server.decode()}"


def _scram(client: socket.socket, keys: Keys) -> None:
    bare = b"n=,r=" + b64encode(os.urandom(18))
    first = b"n,," + bare
    _send_password(client, b"SCRAM-SHA-256\0" + struct.pack("!i", len(first)) + first)
    server_first = message(client)[1][4:]
    fields = dict(part.split(b"=", 1) for part in server_first.split(b","))
    if b64decode(fields[b"s"]) != SALT or int(fields[b"i"]) != ITERATIONS:
        raise RuntimeError("the secret is not the one that was given to the contestant")
    final = b"c=biws,r=" + fields[b"r"]
    signed = b",".join((bare, server_first, final))
    signature = hmac.digest(keys.stored_key, signed, "sha256")
    proof = bytes(a ^ b for a, b in zip(keys.client_key, signature, strict=True))
    _send_password(client, final + b",p=" + b64encode(proof))
    answer = message(client)[1][4:]
    if b64decode(answer[2:]) != hmac.digest(keys.server_key, signed, "sha256"):
        raise RuntimeError("a server that does not know the password")


def _send_password(client: socket.socket, body: bytes) -> None:
    client.sendall(b"p" + struct.pack("!i", len(body) + 4) + body)


def logins(port: int, pids: Sequence[int], *, seconds: float) -> tuple[float, float]:
    """Logins over TLS per second, and the contestant's CPU time for each, in microseconds.

    Of many clients at once: on a busy machine it should find enough to do whenever it gets a turn.
    """
    program = built("logins")
    before = cpu_ns(pids)
    told = subprocess.run(
        [program, str(port), "64", str(seconds)],
        env=os.environ | {"PGPASSWORD": PASSWORD.decode()},
        stdout=subprocess.PIPE,
        check=True,
    ).stdout
    spent = cpu_ns(pids) - before
    count, took_s = map(float, told.split())
    return count / took_s, spent / 1e3 / count
