"""Runs a staging copy's proxy."""

import json
import sys

from flightmode import _native


def start_staging_proxy(settings: str) -> _native.Proxy:
    """Start a proxy with the copy as its primary."""
    (server,) = json.loads(settings)["nodes"]
    proxy = _native.Proxy(settings)
    proxy.topology(json.dumps({"term": 1, "revision": 1, "primary": server}))
    return proxy


def log_refused_logins(proxy: _native.Proxy, within_s: float) -> None:
    """Wait for the proxy's next events, and log the logins that the copy has refused."""
    for event in json.loads(proxy.events(within_s)):
        if event["event"] == "server_refused":
            print(json.dumps(event), file=sys.stderr, flush=True)
