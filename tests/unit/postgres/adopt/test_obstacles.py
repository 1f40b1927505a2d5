"""What the operator is told about a server that is to be adopted."""

from pathlib import Path

from flightmode.postgres.adopt.obstacles import _find_archive_commands, warn_if_archive_needs_sudo


def test_an_archive_command_that_gains_rights_is_told_of() -> None:
    (note,) = warn_if_archive_needs_sudo(["", "sudo -u backup /usr/bin/doas cp %p /srv/%f"])
    assert note.startswith("its archive_command uses doas, sudo, which fails")
    plain = ["pgbackrest --stanza=main archive-push %p", "cp %p /sudoku/%f"]
    assert list(warn_if_archive_needs_sudo(plain)) == []


def test_it_is_looked_for_where_it_stays_in_the_directory(tmp_path: Path) -> None:
    assert list(_find_archive_commands(tmp_path)) == []
    (tmp_path / "postgresql.conf").write_text(
        "# archive_command = 'sudo a'\nrestore_command = 'sudo b'\narchive_mode = on\n"
    )
    assert list(warn_if_archive_needs_sudo(_find_archive_commands(tmp_path))) == []
    (tmp_path / "postgresql.auto.conf").write_text("Archive_Command = 'sudo c %p'\n")
    assert list(_find_archive_commands(tmp_path)) == ["Archive_Command = 'sudo c %p'"]
