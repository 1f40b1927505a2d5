"""How an error is worded, and how one that a node has printed is passed on."""

import json

import pytest

from flightmode.changes_made import note_change
from flightmode.cli.error_output import NodeErrorRelay, print_error, word_message
from flightmode.errors import FailedAfterRestore, HostUnfit, PostgresError
from flightmode.postgres.restore.point_of_no_return import PointOfNoReturn

ERROR = {"code": "FM521", "message": 'it quotes {"error": "x"}', "retry": True, "hint": "flightmode status"}


def test_text_says_what_was_changed_before(capsys: pytest.CaptureFixture[str]) -> None:
    for number in range(9):
        note_change(f"step {number}", "ams")
    print_error(HostUnfit("ams is slow", changed_nothing=True), (), as_json=False)
    lines = capsys.readouterr().err.splitlines()
    assert lines[0] == "error FM804: nothing more was changed: ams is slow"
    assert lines[-3:-1] == ["    ams: step 6", "    and 2 more"]


def test_an_error_after_a_restore_does_not_inherit_the_claim_of_its_cause() -> None:
    with pytest.raises(FailedAfterRestore) as failed, PointOfNoReturn("the table is back"):
        raise PostgresError("a function would have no owner", changed_nothing=True)
    assert "nothing" not in word_message(failed.value)


@pytest.mark.parametrize("ending", ["\n", ""])
@pytest.mark.parametrize("before", ["restoring {1}\n", "Go on? "])
def test_a_retry_is_withdrawn_wherever_the_output_is_cut(before: str, ending: str) -> None:
    output = before + json.dumps({"error": ERROR}) + ending
    for cut in range(len(output)):
        relay = NodeErrorRelay(allows_retry=False)
        shown = relay.feed(output[:cut]) + relay.feed(output[cut:]) + relay.finish()
        assert shown == before + json.dumps({"error": ERROR | {"retry": False}}) + ending


@pytest.mark.parametrize(
    "text", ["Put this back? [y/N] ", "Put {1} back? ", '{"error": 1}\n', '{"error": cut\n', "1\n"]
)
def test_other_output_is_shown_at_once_and_unchanged(text: str) -> None:
    assert NodeErrorRelay(allows_retry=False).feed(text) == text
