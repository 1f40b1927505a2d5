"""The setup that `test_plan.py` shares with other tests."""

import hashlib
from dataclasses import replace
from pathlib import Path

from flightmode.config import Config, parse_config
from flightmode.provision.desired.desired_state import DesiredHost, HostBundle
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.facts.host_facts import (
    DebianCluster,
    FileState,
    HostFacts,
    UnitState,
)
from flightmode.provision.plan import HostPlan, plan_host_steps
from flightmode.provision.steps.user_separation import list_users_to_add

TEXT = """
[cluster]
name = "main"
[nodes.ams]
host = "10.0.0.1"
[nodes.fra]
host = "10.0.0.2"
[nodes.wit]
kind = "witness"
host = "10.0.0.3"
[provision.apps.web]
host = "10.0.0.9"
[provision]
clients = ["192.168.7.0/24", "fd00::/8"]
"""
CONFIG = parse_config(TEXT, name="it")
BUNDLE = HostBundle(
    {
        "flightmode.toml": b"x",
        "tls/ca.crt": b"ca",
        "tls/node.crt": b"crt",
        "tls/node.key": b"key",
        "secrets/app": b"secret",
    }
)
NOW_S = 1_000_000.0
RELEASE = "0.1.0-abc"
DATA = "/var/lib/flightmode/postgres"
BARE = HostFacts(
    distribution="debian",
    version="12",
    machine="x86_64",
    free_mb=10_000,
    fsync_ms=1.0,
    clock_s=NOW_S,
)


def want(name: str, config: Config = CONFIG) -> DesiredHost:
    return build_desired_host(config, name, BUNDLE)


def done(host: DesiredHost) -> HostFacts:
    """A host that has everything."""
    held = {path: FileState(o.mode, o.owner, "") for path, o in host.directories.items()}
    for file in host.files:
        digest = hashlib.sha256(file.content).hexdigest()
        held[file.path] = FileState(file.owned.mode, file.owned.owner, digest)
    units = {name: UnitState("enabled", "active") for name in host.units}
    units |= {name: UnitState("masked", "inactive") for name in host.masked}
    return replace(
        BARE,
        release=RELEASE,
        packages=frozenset({*host.packages, "chrony"}),
        kernel=host.kernel,
        users=frozenset({"root", "flightmode", "flightmode-staging", "postgres", *list_users_to_add(host)}),
        held=held,
        units=units,
        listeners=dict.fromkeys(host.ports, "postgres"),
        serves=("15", DATA) if host.data_dir else None,
        firewall=True,
    )


def planned(name: str, facts: HostFacts, config: Config = CONFIG) -> HostPlan:
    return plan_host_steps(config, want(name, config), facts, RELEASE, NOW_S)


def titles(name: str, facts: HostFacts) -> list[str]:
    return [step.title for step in planned(name, facts).steps]


AGENT, STEWARD, SENDER = (f"restart flightmode-{name}.service" for name in ("agent", "steward", "wal-sender"))


ADOPTING = CONFIG.model_copy(
    update={"postgres": CONFIG.postgres.model_copy(update={"data_dir": Path("/var/lib/postgresql/15/main")})}
)
DEBIAN_S = DebianCluster("15", "main", "auto", True, "/var/lib/postgresql/15/main")
GIVES_WAY = "take over from postgresql@15-main.service, and restart it if Flightmode does not serve"
