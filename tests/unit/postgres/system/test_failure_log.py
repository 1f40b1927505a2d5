"""The cause of an exit is read from PostgreSQL's log.  The lines are those of PostgreSQL 15."""

from pathlib import Path

from flightmode.model.postgres.server_failure import FailureStage, ServerFailure
from flightmode.postgres.system.failure_log import FailureLogReader, parse_exit, parse_missing_wal
from flightmode.postgres.system.nonblocking_reads import NonblockingReader

AT = "2027-01-04 18:07:01.123 UTC [77]"
NOT_YET = f"{AT} 57P03 FATAL:  the database system is starting up\n"
NO_STATUS = f"""{AT} 42501 FATAL:  could not access status of transaction 732
{AT} 42501 DETAIL:  Could not open file "pg_xact/0000": Permission denied.
{NOT_YET}{AT} 00000 LOG:  startup process (PID 77) exited with exit code 1
"""
REMOVED = "requested WAL segment 000000010000000000000004 has already been removed"
NO_WAL = f"{AT} XX000 FATAL:  could not receive data from WAL stream: ERROR:  {REMOVED}\n"


def test_an_error_of_recovery_keeps_its_detail_and_its_sqlstate() -> None:
    message = "could not access status of transaction 732"
    detail = 'Could not open file "pg_xact/0000": Permission denied.'
    assert parse_exit(NO_STATUS) == ServerFailure(FailureStage.RECOVERY, message, detail, "42501")
    assert parse_exit(NO_STATUS.replace(" 42501", "")) == ServerFailure(FailureStage.RECOVERY, message, detail)


def test_an_exit_without_a_failed_recovery_is_the_postmasters() -> None:
    failure = parse_exit(f"{AT} XX000 FATAL:  could not create any TCP/IP sockets\n")
    assert failure == ServerFailure(FailureStage.POSTMASTER, "could not create any TCP/IP sockets", "", "XX000")


def test_refused_logins_and_lost_connections_explain_no_exit() -> None:
    assert parse_exit(NOT_YET + NO_WAL) is None
    assert parse_missing_wal(NOT_YET) is None
    assert parse_missing_wal(NOT_YET + NO_WAL) == ServerFailure(FailureStage.WAL_GONE, REMOVED)


def test_a_missing_file_explains_an_exit_and_a_missing_role_does_not() -> None:
    message = 'required WAL directory "pg_wal" does not exist'
    log = f'{AT} XX000 FATAL:  {message}\n{AT} 28000 FATAL:  role "shop" does not exist\n'
    assert parse_exit(log) == ServerFailure(FailureStage.POSTMASTER, message, "", "XX000")


async def test_only_the_last_start_counts(tmp_path: Path) -> None:
    log = tmp_path / "postgres.log"
    log.write_text(NO_STATUS)
    reader = FailureLogReader(log, NonblockingReader())
    assert await reader.read_exit() is None
    reader.skip_to_end()
    assert await reader.read_exit() is None
    log.write_text(NO_STATUS * 2)
    assert await reader.read_exit() == parse_exit(NO_STATUS)
    reader.skip_to_end()
    assert await reader.read_exit() is None
