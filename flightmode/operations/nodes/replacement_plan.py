"""Plans which node leaves and which machine comes, and the flightmode.toml after that."""

from typing import Any

from flightmode.config import Config, parse_config
from flightmode.config.derived.derive_entry_site import entry_machines
from flightmode.config.rules.validation_rules import is_ip_address
from flightmode.config.schema import NodeSettings
from flightmode.config.text.edit import replace_node
from flightmode.config.text.entry_edit import entry_for_new_node, update_entry_machines
from flightmode.errors import RequestWrong
from flightmode.model.cluster.member import NodeKind
from flightmode.model.hosts.machine_login import LOGIN_KEYS
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.new_machines import resolve_named_machine
from flightmode.operations.local.unfinished_node_replacements import (
    list_replace_records,
    list_tolerated_records,
    require_nothing_pending,
)
from flightmode.provision.rollout.node_replacement_order import NodeExchange


def config_text_after_exchange(text: str, before: Config, exchange: NodeExchange, target: Config | None) -> str:
    """Return flightmode.toml after the exchange.  `target` is that of a move.

    Raises RequestWrong if no web entry would be left.
    """
    out, name, settings = exchange.out, exchange.name, exchange.settings
    joining = entry_for_new_node(before, out, name, target) if settings.kind is NodeKind.DATABASE else {}
    return update_entry_machines(replace_node(text, out, name, settings), before, out, joining)


def warn_if_entry_is_lost(before: Config, after: Config, exchange: NodeExchange) -> list[str]:
    """Return a warning if the new database node does not take over the old one's web entry."""
    is_lost = exchange.out in entry_machines(before) and exchange.name not in entry_machines(after)
    if not is_lost or exchange.settings.kind is NodeKind.WITNESS:
        return []
    return [
        f"{exchange.name} gets no web entry yet. To give it one, add it to entry.machines, put its "
        "public address into entry.addresses, and run `flightmode provision`."
    ]


def is_replacement_begun(cluster_dir: ClusterDir, gone: str | None, text: str, kind: NodeKind | None) -> bool:
    """Whether an unfinished replacement puts the machine `text`, NAME=HOST, in the place of `gone`.

    `gone` is None for the witness.  `kind` is that of the new node, or None if it is that of the old one.
    """
    if not list_replace_records(cluster_dir.path):
        return False
    name, machine = _resolve_new_node(cluster_dir, text)
    nodes = cluster_dir.config.nodes
    if name not in nodes or nodes[name].host != machine["host"]:
        return False
    for record in list_replace_records(cluster_dir.path):
        before = parse_config(record.read_text(), base=cluster_dir.home, name=str(record))
        is_asked = record.stem == (gone or _find_witness(ClusterDir(before, cluster_dir.path)))
        if is_asked and name not in before.nodes:
            return nodes[name].kind is (kind or before.nodes[record.stem].kind)
    return False


def plan_replacement(cluster_dir: ClusterDir, gone: str, text: str, kind: NodeKind) -> NodeExchange:
    """Build a replacement from `text`, the new machine as NAME=HOST.  Raises RequestWrong."""
    name, machine = _resolve_new_node(cluster_dir, text)
    if not is_ip_address(host := machine["host"]):
        text = f"{host!r} is not an IP address, and no alias of ~/.ssh/config: etcd can't listen on a host name"
        raise RequestWrong(text, hint="flightmode node --help")
    if name in cluster_dir.config.nodes:
        raise RequestWrong(f"node {name} already exists: give the new node a different name")
    # A login belongs to a machine, so the new node inherits none.
    own = {"kind": kind, **dict.fromkeys(LOGIN_KEYS), **machine}
    return NodeExchange(gone, name, _template_node(cluster_dir, gone, kind).model_copy(update=own))


def _resolve_new_node(cluster_dir: ClusterDir, text: str) -> tuple[str, dict[str, Any]]:
    return resolve_named_machine(
        text, "flightmode node --help", cluster_dir.config.provision.model_dump(exclude_unset=True)
    )


def _template_node(cluster_dir: ClusterDir, gone: str, kind: NodeKind) -> NodeSettings:
    """Return the node whose ports the new one inherits: the outgoing one, or another of that kind.

    Clients expect PostgreSQL on the port that they know.
    """
    nodes = cluster_dir.config.nodes
    return next((n for n in (nodes[gone], *nodes.values()) if n.kind is kind), nodes[gone])


def plan_third_database(cluster_dir: ClusterDir, text: str) -> NodeExchange:
    """Plan to replace the witness with a database node, NAME=HOST.  Raises RequestWrong."""
    witness = _find_witness(cluster_dir)
    require_nothing_pending(cluster_dir, () if witness is None else list_tolerated_records(cluster_dir.path, witness))
    if witness is None:
        text = "there are already three database nodes, and a cluster has exactly three nodes"
        raise RequestWrong(text, hint="flightmode node replace --help")
    return plan_replacement(cluster_dir, witness, text, NodeKind.DATABASE)


def plan_swap_to_witness(cluster_dir: ClusterDir, gone: str, text: str) -> NodeExchange:
    """Plan to replace a database node with a witness, NAME=HOST.  Raises RequestWrong."""
    require_nothing_pending(cluster_dir, list_tolerated_records(cluster_dir.path, gone))
    if _find_witness(cluster_dir) is not None:
        text = "there are only two database nodes: with one, no standby could take over"
        raise RequestWrong(text, hint="flightmode node replace --help")
    return plan_replacement(cluster_dir, cluster_dir.require_node(gone), text, NodeKind.WITNESS)


def _find_witness(cluster_dir: ClusterDir) -> str | None:
    nodes = cluster_dir.config.nodes.items()
    return next((name for name, each in nodes if each.kind is NodeKind.WITNESS), None)
