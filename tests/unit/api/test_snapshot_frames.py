"""What the agent sends to its API arrives unchanged, and costs little."""

import asyncio
import dataclasses
from dataclasses import dataclass, field
from unittest.mock import Mock

import pytest

from flightmode.api.state.agent_snapshot import AgentSnapshot, encode_frame, read_frame
from flightmode.decide.next_decision import decide
from tests.unit.decide.views import leader


@dataclass(frozen=True, slots=True)
class Named:
    size: int = field(kw_only=True)


@dataclass(frozen=True, slots=True)
class Doubled:
    size: int

    def __post_init__(self) -> None:
        object.__setattr__(self, "size", 2 * self.size)


async def pass_on(value: object) -> object:
    reader = asyncio.StreamReader()
    reader.feed_data(encode_frame(value))
    return await read_frame(reader)


async def test_a_snapshot_arrives_without_a_look_at_the_fields_of_each_object(monkeypatch: pytest.MonkeyPatch) -> None:
    snapshot = AgentSnapshot(leader(), decide(leader()), 0, ())
    fields = Mock(wraps=dataclasses.fields)
    monkeypatch.setattr(dataclasses, "fields", fields)
    assert await pass_on(snapshot) == snapshot
    assert fields.call_count == 0


@pytest.mark.parametrize("value", [Named(size=1), Doubled(1)])
async def test_a_value_with_an_unusual_constructor_arrives_unchanged(value: object) -> None:
    assert await pass_on(value) == value
