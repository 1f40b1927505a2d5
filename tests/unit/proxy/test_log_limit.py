"""The proxy's log stays short, whatever strangers do at its port."""

from flightmode.proxy.log_rate_limit import PER_MINUTE, LogRateLimiter

REFUSED = {"client": "10.0.0.9:1234", "sqlstate": "28P01", "reason": "no such user"}


def test_a_refused_login_is_one_line() -> None:
    lines = list(LogRateLimiter().lines_to_log("login_refused", REFUSED, 0.0))
    assert lines == [("login refused", REFUSED)]


def test_a_flood_of_refused_logins_is_a_few_lines_and_their_number() -> None:
    telling = LogRateLimiter()
    told = [line for at in range(5000) for line in telling.lines_to_log("login_refused", REFUSED, at / 99)]
    assert len(told) == PER_MINUTE
    assert list(telling.due_summaries(61.0)) == [
        ("login refused: similar lines suppressed", {"count": 5000 - PER_MINUTE})
    ]
    assert list(telling.due_summaries(130.0)) == []
    assert len(list(telling.lines_to_log("login_refused", REFUSED, 131.0))) == 1


def test_a_flood_hides_nothing_that_matters() -> None:
    telling = LogRateLimiter()
    for _ in range(5000):
        list(telling.lines_to_log("login_refused", REFUSED, 0.0))
    (line,) = telling.lines_to_log("found_in_recovery", {"node": "ams", "term": 7}, 0.0)
    assert line == ("found in recovery", {"node": "ams", "term": 7})


def test_a_name_that_a_client_chose_is_shortened_and_can_not_be_obeyed() -> None:
    event = {**REFUSED, "reason": "\x1b[2J" + 9999 * "x"}
    ((_, said),) = LogRateLimiter().lines_to_log("login_refused", event, 0.0)
    assert len(said["reason"]) == 201
    assert said["reason"].startswith("\\x1b[2J")
