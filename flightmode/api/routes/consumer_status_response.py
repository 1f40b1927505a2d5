"""What a leader change affects besides rows: logical replication consumers, unlogged tables."""

from typing import Final

from pydantic import Field

from flightmode.api.endpoint import ApiAnswer
from flightmode.model.postgres.logical_slots import ConsumersReport
from flightmode.store import codec, keys
from flightmode.store.port import Store

_FRESH_S: Final = 30.0
"""What a standby saw longer ago is no proof that it has a slot."""


class ConsumerStatus(ApiAnswer):
    """One logical replication slot of the leader."""

    slot: str
    database: str
    plugin: str
    active: bool = Field(description="Whether the slot's consumer is connected.")
    kept_on: tuple[str, ...] = Field(
        description="The standbys on which the consumer could continue, according to their reports "
        "from the last 30 seconds."
    )


class ConsumersAnswer(ApiAnswer):
    """The logical replication slots and unlogged tables, and how a leader change affects them."""

    heard_wall_s: float | None = Field(
        description="When the leader's steward last reported; null: never, or there is nothing to report."
    )
    consumers: tuple[ConsumerStatus, ...]
    unlogged: tuple[str, ...] = Field(
        description="Databases with unlogged tables. These tables will be empty on the next leader."
    )


async def build_consumers_answer(store: Store, cluster: str, leader: str, wall_s: float) -> ConsumersAnswer:
    """Build the answer of GET /consumers from the nodes' last reports.  Raises StoreUnknown."""
    below = keys.slots_prefix(cluster)
    taken = (await store.read(below)).entries.items()
    read = (codec.load_if_readable(ConsumersReport, entry.value) for _, entry in taken)
    found = {each.node: each for each in read if each is not None}
    told = found.pop(leader, None)
    if told is None:
        return ConsumersAnswer(heard_wall_s=None, consumers=(), unlogged=())
    slots_by_node = {
        name: {slot.name for slot in each.slots}
        for name, each in sorted(found.items())
        if each.term == told.term and abs(wall_s - each.wall_s) < _FRESH_S
    }
    return ConsumersAnswer(
        heard_wall_s=told.wall_s,
        consumers=tuple(
            ConsumerStatus(
                slot=slot.name,
                database=slot.database,
                plugin=slot.plugin,
                active=slot.active,
                kept_on=tuple(name for name, slots in slots_by_node.items() if slot.name in slots),
            )
            for slot in told.slots
        ),
        unlogged=told.unlogged,
    )
