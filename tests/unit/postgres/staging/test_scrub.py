"""When a run of the scrub file can be trusted, and which databases it has scrubbed."""

import pytest

from flightmode.errors import RequestWrong
from flightmode.parts.staging.postgres.scrub import chosen, fault_of, was_entered
from flightmode.process import Ended

FINE = Ended(0, "1\nEND\n", "psql:<stdin>:1: NOTICE:  truncate cascades to table\n")


def test_the_database_to_scrub_is_named_where_there_are_several() -> None:
    assert chosen(["postgres"], None) == "postgres"
    assert chosen(["flightmode_drills", "flightmode_jobs", "postgres", "shop"], None) == "shop"
    assert chosen(["postgres", "shop", "wiki"], "wiki") == "wiki"
    with pytest.raises(RequestWrong, match="--database: shop, wiki"):
        chosen(["postgres", "shop", "wiki"], None)
    with pytest.raises(RequestWrong, match="no database 'ship'"):
        chosen(["postgres", "shop"], "ship")


def test_a_run_counts_only_if_it_ended_without_errors_and_committed_everything() -> None:
    assert fault_of(FINE, "END", 1, 0) is None
    assert "not committed" in str(fault_of(FINE, "END", 2, 1))
    assert fault_of(FINE, "END", 0, 0) == "it changed nothing"
    assert "did not run to its end" in str(fault_of(Ended(0, "1\n", ""), "END", 1, 0))
    assert fault_of(Ended(-9, "END\n", ""), "END", 1, 0) == "psql exited with -9"
    ignored = Ended(0, "END\n", "psql:<stdin>:7: ERROR:  no such table\n")
    assert fault_of(ignored, "END", 1, 0) == "line 7: ERROR:  no such table"


def test_a_database_is_scrubbed_only_if_the_file_itself_connected_to_that_very_name() -> None:
    line = b"LOG:  connection authorized: user=postgres database=%b application_name=%b\n"
    log = line % (b"shop2", b"scrub") + line % (b"wiki", b"psql") + line % (b"a\n\tb\xe9", b"scrub")
    names = ("shop", "shop2", "wiki", "a\nb\udce9")
    assert [each for each in names if was_entered(log, each)] == ["shop2", "a\nb\udce9"]
