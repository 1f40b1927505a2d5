"""An interrupted replacement continues when the user types its command again."""

import asyncio
from functools import partial
from pathlib import Path

import pytest

from flightmode.operations.local.unfinished_node_replacements import replace_record_path
from flightmode.operations.nodes.replace import NodeReplacer
from tests.unit.commands import flightmode
from tests.unit.operations.fake_cluster import Cut, World
from tests.unit.operations.nodes.replace_setup import FOLLOW, by, exchanging


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("out", "same", "others"),
    [
        ("ams", "replace ams --by par=10.0.0.4", ("replace ams --by par=10.0.0.5", "add par=10.0.0.4")),
        ("wit", "add par=10.0.0.4", ("replace wit --by par=10.0.0.4", "add fra=10.0.0.2")),
    ],
)
def test_only_the_same_command_continues_a_replacement(
    toml: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    out: str,
    same: str,
    others: tuple[str, ...],
) -> None:
    world = World()
    world.cut_at(FOLLOW)
    with pytest.raises(Cut):
        asyncio.run(exchanging(toml, world).replace_node(by("10.0.0.4", out)))
    monkeypatch.setattr("flightmode.cli.commands.node.NodeReplacer", partial(NodeReplacer, access=world))
    for typed in (*others, same):
        ran = flightmode(capsys, "node", *typed.split(), "--during-flight", "--config", toml)
        assert (ran.status == 0) == (typed == same), ran
        assert replace_record_path(toml, out).exists() == (typed != same)
