"""Reads the result of `machine/layer_scan.py`, and turns it into findings.  Pure.

A container chooses the paths in that result, so they are untrusted, and never opened.
"""

import json
from collections.abc import Callable, Iterator
from typing import Any, Final

from flightmode.health import worker_finding_codes as codes
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding
from flightmode.model.app.app_report import FullLayers, LayerFiles, LayersReport, LocalFiles
from flightmode.model.text.printable import escape_unprintable
from flightmode.parts.app.workers.rules.findings import describe_files, list_app_machines
from flightmode.parts.app.workers.rules.hung_web_server import RESTART_REPORTED_S

_MAX_AGE_S: Final = 900.0
UNTRUSTED_JSON_FAULTS: Final = (ValueError, TypeError, KeyError, OverflowError, RecursionError)


def parse_local_files(scan: Any) -> LocalFiles:
    """Return a scan's fields, with a bound on each.  Raises one of `UNTRUSTED_JSON_FAULTS`."""
    return LocalFiles(
        min(abs(int(scan["count"])), 10**9),
        min(abs(int(scan["size_bytes"])), 10**13),
        _parse_text(scan["example"]),
        bool(scan["has_sqlite"]),
        bool(scan["is_partial"]),
    )


def _parse_text(value: object) -> str:
    return str(value).encode(errors="replace").decode()[:200]


def _parse_full_layers(full: Any) -> FullLayers:
    percent = min(abs(int(full["used_percent"])), 100)
    size_bytes = min(abs(int(full["size_bytes"])), 10**13)
    return FullLayers(percent, _parse_text(full["unit"]), _parse_text(full["path"]), size_bytes)


def parse_layer_scan(text: str, now_s: float, is_running: Callable[[int], bool]) -> LayersReport | None:
    """Return what a recent scan says of the containers that still run.  `now_s` is the machine's uptime."""
    try:
        scan = json.loads(text)
        if now_s - scan["at_s"] >= _MAX_AGE_S:
            return None
        running = [layer for layer in scan["files"][:5] if is_running(int(layer["pid"]))]
        full = scan["full"]
        is_full = full and (not full["pid"] or is_running(int(full["pid"])))
        restart = scan["restart"]
        return LayersReport(
            tuple(LayerFiles(_parse_text(layer["unit"]), parse_local_files(layer)) for layer in running),
            _parse_full_layers(full) if is_full else None,
            _parse_full_layers(restart) if restart and now_s - restart["at_s"] < RESTART_REPORTED_S else None,
        )
    except UNTRUSTED_JSON_FAULTS:
        return None


def describe_layer_files(machine: str, layer: LayerFiles) -> str:
    """Say which container has which files."""
    return f"the container of {escape_unprintable(layer.unit)} on {machine} has {describe_files(layer.files)}"


def check_layers(facts: HealthFacts) -> Iterator[Finding]:
    """Check that no container keeps data in its layer, and that the layers have room."""
    for machine in list_app_machines(facts.evidence):
        name = machine.name
        layers = machine.report.layers if machine.report else None
        if layers is None:
            continue
        for layer in layers.files:
            text = f"{describe_layer_files(name, layer)}: its next restart discards them"
            yield codes.FilesInLayer.build_finding(text, name)
        if full := layers.full:
            text = f"the containers on {name} have used {full.used_percent} % of their space"
            yield codes.LayersFill.build_finding(f"{text}: {_describe_filler(full)}", name)
        elif full := layers.restarted:
            text = f"the containers' space on {name} was full, so Flightmode has restarted the largest"
            yield codes.LayersFill.build_finding(f"{text}: {_describe_filler(full, 'had')}", name)


def _describe_filler(full: FullLayers, verb: str = "has") -> str:
    if not full.path:
        return "no running container has a file there"
    unit = escape_unprintable(full.unit) or "a command"
    return f"{unit} {verb} {full.size_bytes >> 20} MB, mostly in {escape_unprintable(full.path)}"
