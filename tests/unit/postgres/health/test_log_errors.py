"""Only errors count, once each, and no text of a customer can pass for one."""

from pathlib import Path

import pytest

from flightmode.postgres.health.log_errors import LogErrorReader, LoggedError

WALL_S = 1_800_000_000.0
"""08:00:00 UTC."""
AT = "2027-01-15 13:29:58.500 IST [7]"


@pytest.mark.parametrize(
    ("text", "found"),
    [
        (f"{AT} 23505 ERROR:  x\n{AT} 23505 DETAIL:  y\n", [(-1.5, "ERROR", "23505")]),
        (f"{AT} 57P01 FATAL:  x\n" * 2, [(-1.5, "FATAL", "57P01")] * 2),
        (f"{AT} 23505 FEHLER:  x\n{AT} 23505 ANWEISUNG:  y\n", [(-1.5, "ERROR", "23505")]),
        (f"{AT} 00000 LOG:  statement: 'ERROR:  x\n\t{AT} 12345 ERROR:  y'\n", []),
        (f"{AT} 08006 LOG:  x\n{AT} 08006 STATEMENT:  y\n", []),
        (f"{AT} app@shop ERROR:  x\n{AT} app@shop STATEMENT:  PANIC:  \n", [(0, "ERROR", "")]),
    ],
)
def test_the_errors_of_a_log(tmp_path: Path, text: str, found: list[tuple[float, str, str]]) -> None:
    log = LogErrorReader(tmp_path / "log")
    log.read(WALL_S)
    (tmp_path / "log").write_text(text)
    assert log.read(WALL_S) == ([LoggedError(WALL_S + s, *rest) for s, *rest in found], 0)


def test_it_follows_half_lines_a_rotation_and_a_flood(tmp_path: Path) -> None:
    path, line = tmp_path / "log", f"{AT} 23505 ERROR:  x\n"
    log, counts = LogErrorReader(path), []
    for text in (line, line * 2 + line[:45], line * 3, line, line + "x" * (1 << 20) + line * 2):
        path.write_text(text)
        errors, skipped = log.read(WALL_S)
        counts.append((len(errors), skipped > 0))
    assert counts == [(0, False), (1, False), (1, False), (1, False), (1, True)]
