"""Builds the command line of an etcd member.

`--pre-vote`: a member that comes back must not disturb the others (off by default in etcd
3.4).  Timings: heartbeat 100 ms, election 1 s.  Source: etcd's operations guide,
"Configuration flags" and "Tuning".
"""

from pathlib import Path
from typing import Final

from flightmode.config.schema import Config
from flightmode.model.cluster.member import NodeKind
from flightmode.model.hosts.api_and_ssh_address import bracket_ipv6

_OF_A_NODE = "localhost"
"""The host name that etcd requires in a peer's certificate, so that only nodes can be peers.

Every node certificate has this name, and no application or operator certificate does.  The same
rule for clients would lock out etcd's own JSON gateway.
"""

QUOTA_BYTES: Final = 512 << 20
"""etcd's quota, about ten times the normal use.  At the quota, etcd refuses writes.

decide/etcd_upkeep.py keeps etcd below it.
"""

_SNAPSHOT_AFTER_WRITES: Final = 2000
"""etcd keeps each write in memory until its next snapshot, and the last 5,000 for a member that lags.

The default of etcd 3.4 and 3.5 is 100,000.  An idle cluster reaches that within a day, at 2 kB a write.
"""

_BATCH_INTERVAL: Final = "2s"
"""How often etcd commits its database file.  The default of 100 ms syncs that file for almost each write.

No write depends on it.  etcd syncs its WAL before it acknowledges one, and applies that WAL again after a
crash.  It commits the file before each snapshot.  Source: etcd 3.4, `etcdserver/raft.go` and `server.go`.
"""


def etcd_argv(config: Config, node: str, data: Path, tls: Path) -> list[str]:
    """Build the command line of the member on `node`.  Clients and members need certificates.

    The list of the other members is separate: see `etcd_initial_cluster`.
    """
    me = config.nodes[node]
    host = bracket_ipv6(me.host)
    options = {
        "name": node,
        "data-dir": str(data),
        "listen-client-urls": f"https://{host}:{me.etcd_client_port}",
        "advertise-client-urls": f"https://{host}:{me.etcd_client_port}",
        "listen-peer-urls": f"https://{host}:{me.etcd_peer_port}",
        "initial-advertise-peer-urls": f"https://{host}:{me.etcd_peer_port}",
        "initial-cluster-token": config.cluster.name,
        "trusted-ca-file": str(tls / "ca.crt"),
        "cert-file": str(tls / "node.crt"),
        "key-file": str(tls / "node.key"),
        "peer-trusted-ca-file": str(tls / "ca.crt"),
        "peer-cert-file": str(tls / "node.crt"),
        "peer-key-file": str(tls / "node.key"),
        "peer-cert-allowed-hostname": _OF_A_NODE,
        "heartbeat-interval": "100",
        "election-timeout": "1000",
        "auto-compaction-mode": "revision",
        "auto-compaction-retention": "10000",
        "snapshot-count": str(_SNAPSHOT_AFTER_WRITES),
        "backend-batch-interval": _BATCH_INTERVAL,
        "quota-backend-bytes": str(QUOTA_BYTES),
        "log-level": "warn",
        "logger": "zap",
    }
    switches = ["--client-cert-auth", "--peer-client-cert-auth", "--pre-vote"]
    return ["etcd", *(f"--{name}={value}" for name, value in options.items()), *switches]


def etcd_environment(config: Config, node: str) -> dict[str, str]:
    """Return the member's variables.

    With several processors, Go wakes a second thread for each message, which costs more than the message.
    A witness has little memory, so it spends more CPU time on collecting garbage.
    """
    return {"GOMAXPROCS": "1"} | ({"GOGC": "50"} if config.nodes[node].kind is NodeKind.WITNESS else {})


def etcd_initial_cluster(config: Config) -> str:
    """Return the value of ETCD_INITIAL_CLUSTER.  Only a member without data reads it."""
    return ",".join(
        f"{name}=https://{bracket_ipv6(each.host)}:{each.etcd_peer_port}" for name, each in config.nodes.items()
    )
