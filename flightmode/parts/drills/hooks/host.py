"""What `provision` does for drills."""

from flightmode.parts.drills.provision.fault_units import add_fault_runners
from flightmode.provision.hooks import HostHooks, StateStage

HOOKS = HostHooks(level=5, add_to_state={StateStage.SERVICES: (add_fault_runners,)})
