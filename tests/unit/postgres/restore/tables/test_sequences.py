"""How far a restore moves a sequence."""

import pytest

from flightmode.postgres.restore.tables.advance_sequences import SequencePosition


@pytest.mark.parametrize(
    ("position", "used", "value"),
    [
        (SequencePosition(5, True, 1, 1, 99), [], None),
        (SequencePosition(5, True, 1, 1, 99), [2, 5], None),
        (SequencePosition(5, False, 1, 1, 99), [5], 5),
        (SequencePosition(5, True, 1, 1, 99), [6], 6),
        (SequencePosition(5, True, 1, 1, 99), [40, 7], 40),
        (SequencePosition(1, True, 10, 1, 99), [35], 31),
        (SequencePosition(-5, True, -1, -99, -1), [-2], None),
        (SequencePosition(-1, True, -10, -99, -1), [-35, -3], -31),
    ],
)
def test_a_sequence_moves_only_forward_and_by_whole_steps(
    position: SequencePosition, used: list[int], value: int | None
) -> None:
    assert position.value_past_used_ids(used) == value


def test_only_a_sequence_that_was_set_back_takes_its_old_steps() -> None:
    then = SequencePosition(40, True, 5, 1, 99)
    assert SequencePosition(1, False, 5, 1, 99).last_id_before_reset(then) == 40
    assert SequencePosition(42, True, 5, 1, 99).last_id_before_reset(then) is None
    assert SequencePosition(1, False, 2, 1, 99).last_id_before_reset(then) is None
    assert (
        SequencePosition(-1, False, -5, -99, -1).last_id_before_reset(SequencePosition(-40, True, -5, -99, -1)) == -40
    )
