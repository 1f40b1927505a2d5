"""When a run of the scrub file can be trusted, and which databases it has scrubbed."""

import pytest

from flightmode.errors import RequestWrong
from flightmode.parts.staging.postgres.scrub import choose_database, find_scrub_problem, has_logged_connection
from flightmode.process import ProgramResult

FINE = ProgramResult(0, "1\nEND\n", "psql:<stdin>:1: NOTICE:  truncate cascades to table\n")


def test_the_database_to_scrub_is_named_where_there_are_several() -> None:
    assert choose_database(["postgres"], None) == "postgres"
    assert choose_database(["flightmode_drills", "flightmode_jobs", "postgres", "shop"], None) == "shop"
    assert choose_database(["postgres", "shop", "wiki"], "wiki") == "wiki"
    with pytest.raises(RequestWrong, match="--database: shop, wiki"):
        choose_database(["postgres", "shop", "wiki"], None)
    with pytest.raises(RequestWrong, match="no database 'ship'"):
        choose_database(["postgres", "shop"], "ship")


def test_a_run_counts_only_if_it_ended_without_errors_and_committed_everything() -> None:
    assert find_scrub_problem(FINE, "END", 1, 0) is None
    assert "not committed" in str(find_scrub_problem(FINE, "END", 2, 1))
    assert find_scrub_problem(FINE, "END", 0, 0) == "it changed nothing"
    assert "did not run to its end" in str(find_scrub_problem(ProgramResult(0, "1\n", ""), "END", 1, 0))
    assert find_scrub_problem(ProgramResult(-9, "END\n", ""), "END", 1, 0) == "psql exited with -9"
    ignored = ProgramResult(0, "END\n", "psql:<stdin>:7: ERROR:  no such table\n")
    assert find_scrub_problem(ignored, "END", 1, 0) == "line 7: ERROR:  no such table"


def test_a_database_is_scrubbed_only_if_the_file_itself_connected_to_that_very_name() -> None:
    line = b"LOG:  connection authorized: user=postgres database=%b application_name=%b\n"
    log = line % (b"shop2", b"scrub") + line % (b"wiki", b"psql") + line % (b"a\n\tb\xe9", b"scrub")
    names = ("shop", "shop2", "wiki", "a\nb\udce9")
    assert [each for each in names if has_logged_connection(log, each)] == ["shop2", "a\nb\udce9"]
