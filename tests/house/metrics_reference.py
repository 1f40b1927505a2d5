"""The nodes' half of docs/reference/metrics.md."""

from flightmode.api.routes.metrics import (
    DROPPED,
    DROPPED_HELP,
    GAUGES,
    GREEN,
    GREEN_HELP,
    HURT,
    HURT_HELP,
    LACKING,
    LACKING_HELP,
    LACKING_LABELS,
    LOOP_AGE,
    LOOP_AGE_HELP,
    PROBLEM,
    PROBLEM_HELP,
)
from flightmode.parts.entry.api.metrics import ENTRY_METRICS


def render_metrics_docs() -> str:
    """Render docs/reference/metrics.md."""
    rows = [(gauge.name, ", ".join(gauge.labels), gauge.help) for gauge in GAUGES]
    rows += [(LOOP_AGE, "", LOOP_AGE_HELP), (DROPPED, "", DROPPED_HELP)]
    rows += [(PROBLEM, "code", PROBLEM_HELP), (LACKING, ", ".join(LACKING_LABELS), LACKING_HELP)]
    rows += [(GREEN, "", GREEN_HELP), (HURT, "", HURT_HELP), *ENTRY_METRICS]
    table = "\n".join(f"- `{name}`{f' ({labels})' if labels else ''}: {text}" for name, labels, text in sorted(rows))
    return (
        "# Metrics\n\n"
        "<!-- Made by `python -m tests.house.reference`; not edited by hand. -->\n\n"
        "Each node serves `https://node:8008/metrics` in Prometheus' text format. "
        "All metrics are gauges. Labels are shown in parentheses. "
        "A witness has no `flightmode_postgres_…` and no `flightmode_fence_…`. "
        "Only a cluster with `[entry]` has `flightmode_entry_…`.\n\n"
        f"{table}\n"
    )
