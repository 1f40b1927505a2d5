"""The metrics of the web entry.  Anybody may read them, so they don't tell how busy the site is."""

from collections.abc import Iterator
from typing import Final

from prometheus_client.core import GaugeMetricFamily, Metric

from flightmode.health.facts import CustomerEvidence
from flightmode.parts.entry.api.status import entry_status
from flightmode.parts.entry.state.rules.site_facts import site_facts_of

_SERVING: Final = "flightmode_entry_serving"
_IN_DNS: Final = "flightmode_entry_in_dns"
_FAILED: Final = "flightmode_entry_failed_ratio"
_MAINTENANCE: Final = "flightmode_entry_maintenance"
_ENDS: Final = "flightmode_entry_certificate_ends_timestamp_seconds"

ENTRY_METRICS: Final = (
    (_SERVING, "machine", "1 while a web entry and its application serve, and are not drained."),
    (_IN_DNS, "machine", "1 while DNS has an address of a web entry; absent if that is unknown."),
    (_FAILED, "machine", "The share of the last minute's requests that got a server error."),
    (_MAINTENANCE, "", "1 while the web entries show the maintenance page on purpose."),
    (_ENDS, "", "When the site's certificate expires, in Unix time."),
)
"""The name, the label and the meaning of each."""


def collect_entry_metrics(evidence: CustomerEvidence) -> Iterator[Metric]:
    """Yield each metric, without the values that are unknown."""
    if (entry := site_facts_of(evidence)) is None:
        return
    status = entry_status(entry)
    values: dict[str, dict[str, float | None]] = {
        _SERVING: {machine.name: machine.state == "serving" for machine in status.machines},
        _IN_DNS: {machine.name: machine.in_dns for machine in status.machines},
        _FAILED: {name: report.failed / max(report.requests, 1) for name, report in entry.reports.items()},
        _MAINTENANCE: {"": status.maintenance},
        _ENDS: {"": status.certificate_ends_wall_s},
    }
    for name, label, text in ENTRY_METRICS:
        family = GaugeMetricFamily(name, text, labels=[label] if label else [])
        for machine, value in values[name].items():
            if value is not None:
                family.add_metric([machine] if label else [], float(value))
        yield family
