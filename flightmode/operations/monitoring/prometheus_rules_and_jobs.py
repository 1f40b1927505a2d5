"""Prometheus' alerting rules, and its scrape jobs for one cluster."""

import json
import os
from pathlib import Path

from flightmode.errors import DirectoryUnwritable
from flightmode.model.hosts.api_and_ssh_address import bracket_ipv6
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.pki.metrics_token import METRICS_TOKEN, derive_metrics_token
from flightmode.pki.passwords import HEARTBEAT_KEY, read_secret
from flightmode.pki.private_files import write_private
from flightmode.shell_template import sh


def render_alert_rules() -> str:
    """Return the rules.  They need the labels that `render_scrape_jobs` sets."""
    return Path(__file__).with_name("rules.yml").read_text(encoding="utf-8")


def _save_metrics_token(cluster_dir: ClusterDir, tls_dir: Path) -> Path:
    """Write the metrics token to a file in `tls_dir`.  Raises FlightmodeError."""
    secrets_dir = cluster_dir.home / "secrets"
    if not secrets_dir.exists():
        secrets_dir = cluster_dir.node_locations(min(cluster_dir.config.nodes)).secrets_dir
    path, token = (tls_dir / METRICS_TOKEN, derive_metrics_token(read_secret(secrets_dir, HEARTBEAT_KEY)))
    try:
        write_private(path, f"{token}\n")
    except OSError as wrong:
        text = f"can't write {path}: {wrong.strerror}"
        raise DirectoryUnwritable(text, hint=sh(t"ls -ld {tls_dir}")) from None
    return path


def render_scrape_jobs(cluster_dir: ClusterDir, tls_dir: Path) -> str:
    """Return the `scrape_configs` of prometheus.yml, and write the token's file if they need it."""
    cluster, port = cluster_dir.config.cluster.name, cluster_dir.config.proxy.metrics_port
    lines = [
        "scrape_configs:",
        "  - job_name: flightmode",
        "    scrape_interval: 15s",
        "    scheme: https",
        "    tls_config:",
        "      # Copy this file to where Prometheus can read it. It is no secret.",
        f"      ca_file: {json.dumps(os.path.abspath(tls_dir / 'ca.crt'))}",
    ]
    if not cluster_dir.config.api.public_status:
        path = os.path.abspath(_save_metrics_token(cluster_dir, tls_dir))
        lines += [
            "    authorization:",
            "      # Copy this file too, and let only Prometheus read it. It opens only /metrics.",
            f"      credentials_file: {json.dumps(path)}",
        ]
    lines.append("    static_configs:")
    for name, each in cluster_dir.contacts.items():
        lines += _render_scrape_target(f"{bracket_ipv6(each.host)}:{each.port}", cluster=cluster, instance=name)
    if port is not None:
        lines += [
            "  # A proxy answers only on its own machine: run this job there, with a name of its",
            "  # own as `instance`.",
            "  - job_name: flightmode-proxy",
            "    scrape_interval: 15s",
            "    static_configs:",
            *_render_scrape_target(f"127.0.0.1:{port}", cluster=cluster, instance="proxy"),
        ]
    return "\n".join(lines) + "\n"


def _render_scrape_target(address: str, **labels: str) -> list[str]:
    return [f"      - targets: {json.dumps([address])}", f"        labels: {json.dumps(labels)}"]
