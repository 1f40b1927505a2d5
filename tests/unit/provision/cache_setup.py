"""The setup that `test_cache.py` shares with other tests."""

from dataclasses import replace

from flightmode.config import parse_config
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from tests.unit.provision.plan_setup import BUNDLE, TEXT

TABLE = "\n[cache]\nmemory_mb = 256\n"
ACCOUNTS = ("default", "node", "sentinel", "watcher")
OWN = replace(BUNDLE, cache={"tls/peer.pem": b"pem", **dict.fromkeys(ACCOUNTS, b"word")})


def want(name: str, table: str = TABLE) -> DesiredHost:
    return build_desired_host(parse_config(TEXT + table), name, OWN)


def text_of(host: DesiredHost, name: str) -> str:
    return next(each.content.decode() for each in host.files if each.path.endswith(name))
