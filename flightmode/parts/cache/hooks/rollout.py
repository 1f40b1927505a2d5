"""The cache's steps in a change of the machines."""

from flightmode.operations.rollout.hooks import RolloutHooks
from flightmode.parts.cache.operations.step_down import step_down_node
from flightmode.parts.cache.provision.credentials import cache_tls_dir

HOOKS = RolloutHooks(
    hand_over_node=step_down_node,
    list_machine_dirs=lambda home, machine: [cache_tls_dir(home, machine).parent],
)
