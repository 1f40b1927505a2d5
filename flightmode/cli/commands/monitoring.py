"""`flightmode monitoring`: print the files for Prometheus and Grafana."""

import json

import typer

from flightmode.cli.options import ConfigPath, TlsDirectory
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir
from flightmode.operations.monitoring import grafana as of_grafana
from flightmode.operations.monitoring import prometheus_rules_and_jobs

monitoring = typer.Typer(name="monitoring", help="Print the files for Prometheus and Grafana.", no_args_is_help=True)


@monitoring.command()
def scrape(config: ConfigPath = DEFAULT_CONFIG, tls: TlsDirectory = None) -> None:
    """Print this cluster's jobs for prometheus.yml."""
    cluster_dir = load_cluster_dir(config)
    print(
        prometheus_rules_and_jobs.render_scrape_jobs(cluster_dir, cluster_dir.find_operator_cert(tls, None)[0]), end=""
    )


@monitoring.command()
def rules() -> None:
    """Print alerting rules for Prometheus."""
    print(prometheus_rules_and_jobs.render_alert_rules(), end="")


@monitoring.command()
def grafana() -> None:
    """Print a dashboard that Grafana can import."""
    print(json.dumps(of_grafana.build_dashboard(), indent=2))
