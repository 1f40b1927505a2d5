"""The location of etcd's leader, as one node observed it."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class EtcdLeaderLocation:
    """The node whose etcd member leads, and the nodes whose members are healthy (`well`)."""

    leader: str | None
    well: tuple[str, ...] = ()
