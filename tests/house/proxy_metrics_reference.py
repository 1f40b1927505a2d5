"""The proxy's half of docs/reference/metrics.md."""

import json
from typing import Any

from flightmode.proxy.metrics import _CLIENTS, _COUNTED, _MEASURED, _SERVERS, _TIMED, ProxyCollector

_ONE_POOL: dict[str, Any] = {
    "topology": {"primary": None, "fenced": False, "term": 0},
    "holds": {"now": 0, "longest_s": 0.0, "resumed": 0, "expired": 0},
    "memory_bytes": 0,
    "draining": False,
    "logins": {"accepted": 0, "refused": {"28P01": 0}},
    "bounds_s": [],
    "pools": [
        {"database": "", "user": "", "errors": [{"sqlstate": "", "by_hand": False, "count": 0}]}
        | {"replay": [{"result": "", "reason": "", "count": 0}]}
        | dict.fromkeys((*_CLIENTS.values(), *_SERVERS.values(), *_COUNTED, *_MEASURED), 0)
        | {key: {"counts": [0]} for key in _TIMED}
        | {total: 0.0 for _, _, total in _TIMED.values()}
    ],
}
"""Sample statistics of a proxy with one pool, in which each metric appears once."""


def render_metrics_docs() -> str:
    """The proxy's part of docs/reference/metrics.md."""
    rows = []
    for family in ProxyCollector(lambda: json.dumps(_ONE_POOL), lambda: {"": 0.0}).collect():
        name = f"{family.name}_total" if family.type == "counter" else family.name
        found = {label for sample in family.samples for label in sample.labels} - {"le"}
        labels = ", ".join(sorted(found))
        kind = "; ".join(filter(None, (family.type, labels)))
        rows.append(f"- `{name}` ({kind}): {family.documentation}")
    table = "\n".join(sorted(rows))
    return (
        "\n## Of the proxy\n\n"
        "With `proxy.metrics_port`, a proxy answers `http://127.0.0.1:PORT/metrics` on its own "
        "machine.\n\n"
        f"{table}\n"
    )
