"""The typed schema of flightmode.toml.  The parser, the sample and the reference come from it.

Pure: text goes in, and a frozen `Config` comes out, or a `ConfigInvalid` that lists every mistake.
"""

from flightmode.config.derived.derived_values import NodePaths, etcd_endpoints, locations_of, nodes_of, policy_of
from flightmode.config.parsing import parse_config
from flightmode.config.schema import Config

__all__ = ["Config", "NodePaths", "etcd_endpoints", "locations_of", "nodes_of", "parse_config", "policy_of"]
