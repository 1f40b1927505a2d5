"""How long an address has had its result."""

from flightmode.model.entry import Look
from flightmode.parts.entry.rules.streaks import Result, Streaks, is_news

UP, DOWN = Result(True), Result(False, "refused")


def seconds(*rounds: tuple[Result | None, float, float]) -> list[float | None]:
    streaks = Streaks()
    looks = (streaks.after({"a": result}, began_s, ended_s) for result, began_s, ended_s in rounds)
    return [each[0].for_s if each else None for each in looks]


def test_one_success_ends_a_failure() -> None:
    assert seconds((DOWN, 0, 3), (DOWN, 3, 6), (UP, 6, 8), (DOWN, 9, 9)) == [3, 6, 0, 0]


def test_a_time_without_probes_is_no_part_of_a_streak() -> None:
    assert seconds((DOWN, 0, 0), (DOWN, 3, 60), (None, 60, 60), (DOWN, 63, 63)) == [0, 3, None, 0]


def test_a_change_is_published_at_once_and_calm_rarely() -> None:
    calm = (Look("a", True, 500),)
    assert not is_news(calm, calm, 3, 15)
    assert is_news(calm, calm, 15, 15)
    assert is_news(calm, (Look("a", False, 500),), 3, 15)
