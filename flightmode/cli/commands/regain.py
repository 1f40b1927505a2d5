"""`flightmode regain`: restores access for an owner who has lost the cluster's directory."""

from pathlib import Path
from typing import Annotated

import typer

from flightmode.cli.options import AsJson, ConfigPath, NodeName
from flightmode.cli.output import out, print_json
from flightmode.operations.credentials.rebuild_operator_directory import rebuild_cluster_dir
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir
from flightmode.shell_template import sh


def regain(
    directory: Annotated[Path, typer.Argument(help="The output directory; created if necessary.")] = Path(
        "flightmode-cluster"
    ),
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    json: AsJson = False,
) -> None:
    """Recreate the lost directory that `init` made. Run it on a database node, as root.

    The directory gets flightmode.toml, the passwords, and a new CA, because the old CA's key is
    lost. Nothing on the node changes. Copy the directory to your own machine and run `flightmode
    certs renew` there. The machines get new certificates, one at a time, and then no longer trust
    the lost key.
    """
    cluster_dir = load_cluster_dir(config)
    name = cluster_dir.resolve_node(node)
    made = rebuild_cluster_dir(cluster_dir, name, directory)
    steps = [
        f"copy {directory} to your own machine: anybody who has it owns the cluster",
        "check provision.ssh_key in its flightmode.toml: it must name a key on your machine",
        f"replace the lost CA: {sh(t'flightmode certs renew --config {made.path}')}",
    ]
    if json:
        print_json({"directory": str(directory), "nodes": list(made.config.nodes), "next": steps})
        return
    out.print(f"{directory} holds the cluster {made.config.cluster.name}. Next steps:")
    for number, step in enumerate(steps, start=1):
        out.print(f"  {number}. {step}")
