"""What a steward, or an entry's controller, can ask of its own machine."""

from typing import Protocol

from flightmode.model.drills.drill_fault import FaultOrder, Obstacles


class FaultInjector(Protocol):
    """`local_fault_client()` of the drills returns the one of this process."""

    async def find_obstacles(self) -> Obstacles:
        """Say which faults can't be made now, and why.  Changes nothing, and raises nothing.

        Without a runner, that is all of them.
        """

    async def inject_fault(self, order: FaultOrder) -> bool:
        """Return once the fault is on.  False: this id was used before, and nothing happens.

        `host`, `standby` and `witness` kill the caller, and `link` cuts it off from etcd.  So it
        must store what it wants to say before this call.  It may be repeated, also after a restart.

        Raises FaultRefused (no fault was made) and FaultUnknown (it may have been).
        """

    async def end_fault(self, drill_id: str) -> None:
        """Undo that drill's fault now, and never begin it afterwards.  May be repeated.

        Raises FaultUnknown.  The fault then still ends at its time.
        """
