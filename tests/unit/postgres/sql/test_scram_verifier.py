"""Tests whether a SCRAM verifier matches a password, with the example of RFC 7677."""

from flightmode.postgres.sql.scram_verifier import matches_password

PENCIL = (
    "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$"
    "WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="
)


def test_a_verifier_is_of_its_password_alone() -> None:
    assert matches_password(PENCIL, "pencil")
    assert not matches_password(PENCIL, "Pencil")


def test_a_role_without_a_password_or_with_an_older_kind_of_it_has_another_one() -> None:
    assert not matches_password(None, "pencil")
    assert not matches_password("md5b0c6e4a0e4ac6ab9d4e6a5e5c0a1a7d3", "pencil")
