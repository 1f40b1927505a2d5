"""How the errors of clients behind the proxy are counted."""

from flightmode.demo.load.proxied_workload import ClientErrorSummary, ObservedClientError, summarize_errors


def test_without_an_error_everything_is_as_promised() -> None:
    assert summarize_errors([]) == ClientErrorSummary(0, 0, 0, ())
    assert summarize_errors([]).has_only_allowed_errors


def test_the_two_truthful_answers_are_counted_apart() -> None:
    found = summarize_errors(
        [
            ObservedClientError(1.0, "writer", "40001", ""),
            ObservedClientError(2.0, "writer", "08007", ""),
        ]
        * 2,
    )
    assert found == ClientErrorSummary(0, 2, 2, ())
    assert found.has_only_allowed_errors


def test_a_failure_is_unnoticed_only_without_any_error() -> None:
    assert summarize_errors([]).is_failure_hidden
    for who, state in (("writer", "40001"), ("writer", "08007"), ("writer", ""), ("idle", "57P01")):
        assert not summarize_errors([ObservedClientError(1.0, who, state, "")]).is_failure_hidden
        assert summarize_errors([ObservedClientError(1.0, who, state, "")]).is_every_outcome_known == (state == "40001")


def test_an_error_between_transactions_breaks_the_promise_whatever_it_is() -> None:
    for who in ("idle", "new"):
        found = summarize_errors([ObservedClientError(1.0, who, "40001", "rolled back")])
        assert found.between == 1
        assert not found.has_only_allowed_errors


def test_a_writer_s_other_error_or_lost_connection_breaks_the_promise() -> None:
    found = summarize_errors(
        [
            ObservedClientError(1.0, "writer", "", "server closed"),
            ObservedClientError(2.0, "writer", "57P01", "bye"),
        ]
    )
    assert found.others == ("connection lost: server closed", "57P01: bye")
    assert not found.has_only_allowed_errors
