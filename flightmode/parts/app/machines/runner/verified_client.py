"""The client of a conductor or a runner.  It talks only to the API of a database node."""

import ssl
from functools import partial
from pathlib import Path

from flightmode.config import Config, locations_of
from flightmode.config.derived.derived_values import list_database_nodes
from flightmode.model.app.app_report import RUNNER_REFUSES, RUNNER_TOKEN
from flightmode.node_client import NodeApiClient
from flightmode.pki.private_files import read_private_text
from flightmode.pki.revoked_serials import REVOKED, read_shipped_serials
from flightmode.pki.tls_contexts import ReloadingClientTls
from flightmode.pki.verify_node_api import require_node_api


def build_verified_client(config: Config, machine: str) -> NodeApiClient:
    """Build a client with this machine's credentials.  Raises FileMissing, FileUnsafe, CertificateInvalid."""
    places = locations_of(config, machine)
    database_nodes = list_database_nodes(config)
    is_node = machine in config.nodes
    revoked_file = places.secrets_dir / REVOKED if is_node else Path(RUNNER_REFUSES)
    tls = ReloadingClientTls(places.tls_dir, "node" if is_node else "client")

    def get_context() -> ssl.SSLContext:
        return require_node_api(tls.current_context(), database_nodes, partial(read_shipped_serials, revoked_file))

    get_context()
    read_token = None if is_node else partial(read_private_text, Path(RUNNER_TOKEN))
    return NodeApiClient(get_context, content_type="application/octet-stream", read_token=read_token)
