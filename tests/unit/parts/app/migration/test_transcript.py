"""Tests which transactions may be sent again, and how a repetition is compared with the first try."""

import pytest

from flightmode.parts.app.migration.rules import messages
from flightmode.parts.app.migration.rules.messages import Message, build_close, build_query
from flightmode.parts.app.migration.rules.transcript import LARGEST_BYTES, Transcript, ends_transaction, extend_digest

SYNC = Message(messages.SYNC)
ROW = Message(messages.ROW, b"\0\1\0\0\0\x017")


def build_parse(name: str, statement: str) -> Message:
    return Message(messages.PARSE, f"{name}\0{statement}\0\0\0".encode())


def build_bind(name: str) -> Message:
    return Message(messages.BIND, f"\0{name}\0".encode() + bytes(6))


def record(*sent: Message, is_in_block: bool = True, earlier: Transcript | None = None) -> Transcript:
    transcript = Transcript(earlier.prepared) if earlier else Transcript()
    transcript.begin_request(is_in_block=is_in_block)
    for message in sent:
        transcript.add_message(message)
    return transcript


@pytest.mark.parametrize(
    ("statement", "is_in_block", "is_repeatable"),
    [
        ('ALTER TABLE "shop_order" ADD COLUMN "note" text NULL', False, True),
        ("CREATE INDEX ix_note ON orders (note)", False, True),
        ("create index concurrently ix_note on orders (note)", False, False),
        ("VACUUM FULL orders", False, False),
        ("CALL backfill()", False, False),
        ("CALL backfill()", True, True),
        ("DO $$ BEGIN\n  UPDATE orders SET note = '';\n  COMMIT;\nEND $$", False, False),
        ("DO $$ BEGIN UPDATE orders SET note = ''; END $$", False, True),
    ],
)
def test_a_statement_that_commits_in_parts_is_not_repeated(
    statement: str, is_in_block: bool, is_repeatable: bool
) -> None:
    for sent in ([build_query(statement)], [build_parse("", statement), build_bind(""), SYNC]):
        transcript = record(*sent, is_in_block=is_in_block)
        assert (transcript.is_repeatable, transcript.requests[0].is_complete) == (is_repeatable, True)
        assert not is_repeatable or transcript.requests[0].messages == sent


@pytest.mark.parametrize(
    ("response", "is_repeatable"),
    [
        (Message(messages.COMPLETE, b"ALTER TABLE\0"), True),
        (Message(messages.COMPLETE, b"COMMIT\0"), False),
        (Message(messages.COMPLETE, b"PREPARE TRANSACTION\0"), False),
        (Message(messages.COMPLETE, b"PREPARE\0"), True),
        (Message(messages.COPY_IN), False),
    ],
)
def test_nothing_is_repeated_after_a_commit_or_a_copy(response: Message, is_repeatable: bool) -> None:
    transcript = record(build_query("SELECT 1"))
    transcript.note_response(response)
    assert transcript.is_repeatable == is_repeatable


def test_a_large_transaction_is_not_kept_in_memory() -> None:
    transcript = record(Message(b"d", bytes(LARGEST_BYTES)))
    request = transcript.begin_request(is_in_block=True)
    transcript.add_message(build_query("SELECT 1"))
    assert (transcript.is_repeatable, transcript.requests, request.messages) == (False, [request], [])


@pytest.mark.parametrize("is_in_block", [True, False])
def test_a_result_from_the_middle_of_a_pipeline_can_be_compared_only_inside_a_block(is_in_block: bool) -> None:
    transcript = record(build_parse("", "SELECT 7"), build_bind(""), is_in_block=is_in_block)
    transcript.note_delivery(ROW)
    assert transcript.is_repeatable == is_in_block


def test_the_digest_has_rows_and_counts_but_no_notices_and_no_oids() -> None:
    def digest(*response: Message) -> tuple[int, bytes]:
        transcript = record(build_query("SELECT count(*) FROM orders"))
        for message in response:
            transcript.note_delivery(message)
        return transcript.requests[0].delivered, transcript.requests[0].digest

    assert digest(Message(b"N", b"skipping"), ROW) == digest(ROW) == (1, extend_digest(b"", ROW))
    assert digest(Message(messages.ROW_DESCRIPTION, b"1")) == digest(Message(messages.ROW_DESCRIPTION, b"2"))
    assert digest(Message(messages.COMPLETE, b"UPDATE 5\0")) != digest(Message(messages.COMPLETE, b"UPDATE 6\0"))
    assert digest(Message(messages.ROW, b"other"), ROW) != digest(ROW, ROW)


def test_prepared_statements_are_put_back_as_they_were_before_the_transaction() -> None:
    old = build_parse("_pg3_0", "SELECT 1")
    earlier = record(old, build_parse("unused", "SELECT 2"), SYNC)
    transcript = record(build_bind("_pg3_0"), build_parse("_pg3_1", "SELECT 3"), build_bind("_pg3_1"), earlier=earlier)
    assert transcript.find_statement(build_bind("_pg3_0")) == "SELECT 1"
    assert transcript.list_restoring_messages() == [build_close("_pg3_0"), build_close("_pg3_1"), old, SYNC]


@pytest.mark.parametrize(
    ("statement", "ends"),
    [
        ("COMMIT", True),
        ("BEGIN;\nALTER TABLE orders DROP note;\ncommit;", True),
        ("ALTER TABLE orders DROP note; END;", True),
        ("END TRANSACTION", True),
        ("/* a /* nested */ comment */ COMMIT", True),
        ("UPDATE orders SET note = CASE WHEN paid THEN 'a' END", False),
        ("DO $$ BEGIN IF true THEN NULL; END IF; END $$", False),
        ("ALTER TABLE builds ADD commit_hash text", False),
        ("ALTER TABLE builds ADD COLUMN commit text", False),
        ("CREATE TEMP TABLE old_prices (price int) ON COMMIT DROP", False),
        ("SELECT 1; -- done\n/* now */ COMMIT AND CHAIN", True),
        ('ALTER TABLE "ci_build" DROP COLUMN "commit"', False),
    ],
)
def test_a_commit_is_seen_in_a_script(statement: str, ends: bool) -> None:
    assert ends_transaction(statement) == ends
