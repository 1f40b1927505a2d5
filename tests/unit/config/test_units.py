"""Which amounts of memory and time PostgreSQL can parse."""

import pytest

from flightmode.config.rules.parameter_units import unit_value_problem


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("work_mem", "16MB"),
        ("work_mem", " 16 MB "),
        ("Work_Mem", "16384"),
        ("work_mem", 16384),
        ("shared_buffers", "1.5GB"),
        ("log_min_duration_statement", "-1"),
        ("statement_timeout", "1e3"),
        ("idle_session_timeout", "5 min"),
        ("search_path", "16 megs"),
    ],
)
def test_what_postgres_reads_is_right(name: str, value: object) -> None:
    assert unit_value_problem(name, value) is None


@pytest.mark.parametrize(
    ("name", "value", "unit"),
    [
        ("work_mem", "16 megs", "MB"),
        ("work_mem", "16mb", "MB"),
        ("work_mem", "a lot", "MB"),
        ("statement_timeout", "5m", "min"),
        ("statement_timeout", "16MB", "ms"),
    ],
)
def test_what_it_can_t_read_is_told_with_the_units(name: str, value: str, unit: str) -> None:
    assert unit in str(unit_value_problem(name, value))
