"""A mark that is damaged or unreadable never counts as absent."""

from pathlib import Path
from unittest.mock import Mock

from flightmode.model.postgres.postgres_state import PostgresRunState, PostgresView
from flightmode.postgres.datadir.ahead_mark import AheadMark
from flightmode.postgres.system.nonblocking_reads import NonblockingReader


async def test_only_a_missing_file_is_no_mark(tmp_path: Path) -> None:
    mark, path = AheadMark(Mock(data_dir=tmp_path), NonblockingReader()), tmp_path / "flightmode.ahead"
    stopped = PostgresView(PostgresRunState.STOPPED)
    for content, until in ((b"0/10", 16), (b"", 0), (b"\0\0", 0), (b"\xff", 0)):
        path.write_bytes(content)
        assert (await mark.add_to_view(stopped)).ahead_until == until
    await mark.remove()
    assert await mark.add_to_view(stopped) == stopped
    path.mkdir()
    assert (await mark.add_to_view(stopped)).is_mark_unread
