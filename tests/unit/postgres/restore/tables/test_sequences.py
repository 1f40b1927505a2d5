"""How far a restore moves a sequence."""

import pytest

from flightmode.postgres.restore.tables.sequences import Position


@pytest.mark.parametrize(
    ("position", "used", "value"),
    [
        (Position(5, True, 1, 1, 99), [], None),
        (Position(5, True, 1, 1, 99), [2, 5], None),
        (Position(5, False, 1, 1, 99), [5], 5),
        (Position(5, True, 1, 1, 99), [6], 6),
        (Position(5, True, 1, 1, 99), [40, 7], 40),
        (Position(1, True, 10, 1, 99), [35], 31),
        (Position(-5, True, -1, -99, -1), [-2], None),
        (Position(-1, True, -10, -99, -1), [-35, -3], -31),
    ],
)
def test_a_sequence_moves_only_forward_and_by_whole_steps(
    position: Position, used: list[int], value: int | None
) -> None:
    assert position.beyond(used) == value


def test_only_a_sequence_that_was_set_back_takes_its_old_steps() -> None:
    then = Position(40, True, 5, 1, 99)
    assert Position(1, False, 5, 1, 99).find_anchor(then) == 40
    assert Position(42, True, 5, 1, 99).find_anchor(then) is None
    assert Position(1, False, 2, 1, 99).find_anchor(then) is None
    assert Position(-1, False, -5, -99, -1).find_anchor(Position(-40, True, -5, -99, -1)) == -40
