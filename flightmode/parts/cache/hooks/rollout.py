"""The cache's steps in a change of the machines."""

from flightmode.operations.rollout.hooks import RolloutHooks
from flightmode.parts.cache.operations.step_down import refuse_old_release, step_down_node
from flightmode.parts.cache.provision.credentials import cache_tls_dir

HOOKS = RolloutHooks(
    check_restart=refuse_old_release,
    hand_over_node=step_down_node,
    list_machine_dirs=lambda home, machine: [cache_tls_dir(home, machine).parent],
)
