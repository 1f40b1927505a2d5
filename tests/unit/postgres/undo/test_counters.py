"""When an undo moves a sequence back to its old position."""

from flightmode.parts.undo.repair.advance_sequences import OldSequence
from flightmode.postgres.restore.tables.advance_sequences import RestoredSequence, SequencePosition

THEN = RestoredSequence("ids", SequencePosition(33, True, 1, 1, 999), False, ())
NOW = SequencePosition(2, True, 1, 1, 999)


def test_only_a_restart_proves_that_a_sequence_went_back() -> None:
    assert OldSequence(THEN, 7, was_restarted=False).list_last_used_ids(7, NOW) == []
    assert OldSequence(THEN, 7, was_restarted=False).list_last_used_ids(8, NOW) == [33]
    assert OldSequence(THEN, 7, was_restarted=True).list_last_used_ids(7, NOW) == [33]


def test_a_sequence_that_was_set_but_never_used_gets_its_next_id_back() -> None:
    def list_used(next_id: int) -> list[int]:
        unused = RestoredSequence("ids", SequencePosition(next_id, False, 1, 1, 999), False, ())
        return OldSequence(unused, 7, was_restarted=True).list_last_used_ids(8, NOW)

    assert (list_used(40), list_used(1)) == ([39], [])


def test_a_restarted_sequence_goes_on_in_its_old_steps() -> None:
    rising, falling = (
        SequencePosition(1, False, 5, 1, 999),
        SequencePosition(-1, False, -5, -999, -1),
    )
    assert [rising.value_past_used_ids(used, 40) for used in ([40], [40, 6], [40, 47])] == [
        40,
        40,
        45,
    ]
    assert falling.value_past_used_ids([-40, -47], -40) == -45
