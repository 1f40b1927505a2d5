"""`flightmode proxy`: the connection pool next to an application."""

import logging
from pathlib import Path
from typing import Annotated

import typer

from flightmode.cli.options import AsJson, ConfigPath, TlsDirectory
from flightmode.cli.platform_check import require_binaries
from flightmode.config import Config, policy_of
from flightmode.daemon.startup.cluster_only_aiohttp import import_aiohttp_without_public_authorities
from flightmode.daemon.startup.drop_annotations import drop_function_annotations
from flightmode.daemon.startup.json_logging import configure_json_logging
from flightmode.model.text.plural import format_count
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.proxy.fetch_unreadable_referenced_files import use_file_copies
from flightmode.proxy.rust_proxy_settings import ProxyPaths
from flightmode.proxy.socket_dir import check_socket_dir

app = typer.Typer(
    name="proxy",
    help="Run the connection pooler, which follows the primary and holds clients through a failover.",
    invoke_without_command=True,
)

Debug = Annotated[bool, typer.Option("--debug", help="Also log each client and server connection.")]


TakeOver = Annotated[
    bool,
    typer.Option(
        "--take-over",
        help="Replace the proxy that runs here, if there is one. Its clients are transferred transparently "
        "between transactions.",
    ),
]


@app.callback()
def proxy(
    context: typer.Context,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    debug: Debug = False,
    take_over: TakeOver = False,
) -> None:
    """Run the proxy until it is stopped. Started by systemd.

    It needs flightmode.toml, and a certificate from `provision` to ask the nodes for the primary.
    It also needs the password of the user `app`, or the user list in proxy.users_file.
    """
    if context.invoked_subcommand is not None:
        return
    require_binaries("proxy")
    drop_function_annotations()
    import_aiohttp_without_public_authorities()
    # Imported here, so that the other verbs work without the Rust extension.
    from flightmode import _native
    from flightmode.daemon.proxy import run_proxy

    places = _proxy_paths(load_cluster_dir(config), tls)

    def read() -> Config:
        return use_file_copies(load_cluster_dir(config).config, places.run_dir)

    configure_json_logging(logging.DEBUG if debug else logging.INFO)
    _native.log_to_stderr("debug" if debug else "info")
    run_proxy(read(), read, places, take_over=take_over)


@app.command()
def check(config: ConfigPath = DEFAULT_CONFIG, tls: TlsDirectory = None, json: AsJson = False) -> None:
    """Check whether the proxy can start here, and show its settings. Changes nothing.

    Exit status: 0 it can start; 66, 77 or 78 a file is missing, unsafe or wrong.
    """
    require_binaries("proxy check")
    # Imported here, so that the other verbs work without the Rust extension.
    from flightmode.cli.output import out, print_json
    from flightmode.daemon.proxy import check_proxy_can_start

    cluster_dir = load_cluster_dir(config)
    settings = check_proxy_can_start(cluster_dir.config, _proxy_paths(cluster_dir, tls))
    mine = cluster_dir.config.proxy
    if mine.socket_dir is not None:
        check_socket_dir(mine.socket_dir, mine.port)
    if json:
        print_json(settings)
        return
    out.print(f"the proxy can start: it will listen on {mine.host}:{mine.port}")
    if mine.socket_dir is not None:
        out.print(f"its Unix socket will be in {mine.socket_dir}")
    servers = ", ".join(policy_of(cluster_dir.config).database_nodes)
    size = format_count(mine.pool_size, "server")
    out.print(f"servers: {servers}; {mine.pool_mode} pooling, {size} per pool")
    out.print(f"clients are held for {mine.hold_for_s:g} s while no node accepts writes")


def _proxy_paths(cluster_dir: ClusterDir, tls: Path | None) -> ProxyPaths:
    """Return the paths of the proxy's files.  On a node, the proxy uses that node's paths."""
    node = cluster_dir.find_own_node()
    directory, stem = cluster_dir.find_operator_cert(tls, node)
    locations = cluster_dir.node_locations(node or "proxy")
    return ProxyPaths(directory, stem, locations.secrets_dir, locations.run_dir)
