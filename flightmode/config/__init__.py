"""The typed schema of flightmode.toml.  The parser, the sample and the reference come from it.

Pure: text goes in, and a frozen `Config` comes out, or a `ConfigInvalid` that lists every mistake.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from flightmode.config.derived.derived_values import NodePaths, etcd_endpoints, locations_of, nodes_of, policy_of

if TYPE_CHECKING:
    from flightmode.config.parsing import parse_config
    from flightmode.config.schema import Config

__all__ = ["Config", "NodePaths", "etcd_endpoints", "locations_of", "nodes_of", "parse_config", "policy_of"]

_FROM: Final = {"Config": "schema", "parse_config": "parsing"}
"""The module of each name that is imported on first use.

Pydantic takes 16 MB, and a process that receives parsed settings does not need it (`plain_objects.py`).
"""


def __getattr__(name: str) -> Any:
    if name not in _FROM:
        raise AttributeError(name)
    return getattr(import_module(f"{__name__}.{_FROM[name]}"), name)
