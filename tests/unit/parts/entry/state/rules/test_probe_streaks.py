"""How long an address has had its result."""

from flightmode.model.web.entry import AddressProbe
from flightmode.parts.entry.state.rules.probe_streaks import UNCHECKED, ProbeResult, ProbeStreaks, should_publish

UP, DOWN = ProbeResult(True), ProbeResult(False, "refused")


def seconds(*rounds: tuple[ProbeResult | None, float, float]) -> list[float | None]:
    streaks = ProbeStreaks()
    looks = (streaks.add_round({"a": result}, began_s, ended_s) for result, began_s, ended_s in rounds)
    return [each[0].for_s if each else None for each in looks]


def test_one_success_ends_a_failure() -> None:
    assert seconds((DOWN, 0, 3), (DOWN, 3, 6), (UP, 6, 8), (DOWN, 9, 9)) == [3, 6, 0, 0]


def test_a_time_without_probes_is_no_part_of_a_streak() -> None:
    assert seconds((DOWN, 0, 0), (DOWN, 3, 60), (None, 60, 60), (DOWN, 63, 63)) == [0, 3, None, 0]


def test_an_unchecked_answer_continues_a_streak_and_begins_none() -> None:
    def results(*found: ProbeResult) -> list[bool | None]:
        streaks = ProbeStreaks()
        looks = (streaks.add_round({"a": each}, 3 * at, 3 * at) for at, each in enumerate(found))
        return [each[0].is_healthy if each else None for each in looks]

    assert results(UNCHECKED, UNCHECKED, UP, UNCHECKED) == [None, None, True, True]
    assert results(UP, DOWN, UNCHECKED, UNCHECKED, UP) == [True, False, False, False, True]
    assert seconds((DOWN, 0, 0), (UNCHECKED, 3, 3), (DOWN, 6, 6)) == [0, 3, 6]
    assert seconds((UP, 0, 0), (UNCHECKED, 3, 3), (UNCHECKED, 60, 60)) == [0, 3, None]


def test_a_change_is_published_at_once_and_calm_rarely() -> None:
    calm = (AddressProbe("a", True, 500),)
    assert not should_publish(calm, calm, 3, 15)
    assert should_publish(calm, calm, 15, 15)
    assert should_publish(calm, (AddressProbe("a", False, 500),), 3, 15)
