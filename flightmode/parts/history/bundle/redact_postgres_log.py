"""Removes customers' data from PostgreSQL's log.

A message can quote any value, and a function can raise any text.  So only the messages that are
listed here stay.  That also empties a log in another language than English.
"""

import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from flightmode.parts.history.bundle.redact import REMOVED
from flightmode.parts.history.bundle.redact_sql import redact_statement

VALUES: Final = "values of queries"
_LEVELS: Final = (
    r"DEBUG\d?|INFO|NOTICE|WARNING|ERROR|LOG|FATAL|PANIC"
    r"|DETAIL|HINT|QUERY|CONTEXT|LOCATION|STATEMENT"
)
_BEGINS: Final = re.compile(rf"(.{{0,200}}?\b({_LEVELS}):  (?:[0-9A-Z]{{5}}: )?)(.*)", re.DOTALL)
_OF_A_PREFIX: Final = re.compile(
    r"^\d{4}-\d\d-\d\d [\d:.]+ (?:[A-Z]{2,5}|[+-]\d+)|\[\d{1,7}\]"
    rf"|(?:\b(?:\d[0-9A-Z]|P0|XX|F0|HV)[0-9A-Z]{{3}} )?(?:{_LEVELS}):  (?:[0-9A-Z]{{5}}: )?$"
)
"""The time, the process, the SQLSTATE and the level.  A client chooses its `application_name`."""
_QUOTE: Final = re.compile(r""""[^"]*"?|(?<!\w)'[^']*'?""")
_NAMED: Final = re.compile(
    r"""(?:constraint|index|slot|standby|worker|parameter|address|socket|host|table|column"""
    r"""|(?:of|for|on|in) relation) "[^"]*"$"""
    r"""|^database "[^"]*"$|(?:file|directory|segment) "(?:/PostgreSQL\.\d+"""
    r"""|(?:pg_[a-z_]+|base|global)/[\w./]*|[0-9A-F]{4,24}(?:\.\w+)?|\w+\.(?:conf|pid|signal))"$"""
)
"""What is quoted behind these words comes from the catalog, or is a file of PostgreSQL's own."""
_NOT_FOUND: Final = re.compile(r"does not exist|^unrecognized |^invalid (?:input|value) ")
"""Then a name is only what a client has typed."""
_UNPARSED: Final = re.compile(r"syntax error|unterminated ")
_FOLLOWS: Final = ("DETAIL", "HINT", "QUERY", "CONTEXT", "LOCATION", "STATEMENT")
_NOT_RAISED: Final = ("FATAL", "PANIC", "LOCATION")
"""No function can raise these, and they don't quote a query."""
_RAISES: Final = re.compile(r"RAISE|ASSERT|Traceback|PL/(?!pgSQL)")
_OF_FUNCTIONS: Final = re.compile(r"\b(?:P0|38|39)[0-9A-Z]{3}\b(?=:? (?:[A-Z]+:  )?$)")
_BAD_VALUE: Final = re.compile(r"invalid (?:input|value) |.* is out of range for type |malformed ")
"""With `exit_on_error`, every error is FATAL.  Then a statement follows, unless that is off too."""
_BEFORE_SQL: Final = re.compile(
    r"(?:duration: [\d.]+ ms  )?(?:statement|(?:execute(?: fetch from)?|parse|bind) [^:\s]*): "
    r"|Failed process was running: "
)
_WHOLE: Final = re.compile(
    r"(?:the )?database system|(?:check|restart)points? |recovery |redo |consistent recovery"
    r"|starting |listening on|shutting down|aborting any|all server processes|abnormal database"
    r"|received (?:\w+ shutdown|promote|SIGHUP)|entering standby|standby \"|completed backup"
    r"|(?:re)?started (?:WAL )?streaming|replication (?:terminated|slot)|selected new timeline"
    r"|new target timeline|fetching timeline|archive (?:recovery|command)|restored log file"
    r"|invalid (?:record length|magic number|resource manager|page in block)|record with incorrect"
    r"|unexpected (?:pageaddr|EOF|timeline)|waiting for WAL|last completed transaction"
    r"|requested (?:WAL segment|starting point|timeline)|page verification failed"
    r"|could not (?:accept|access|bind|connect|extend|fork|fsync|open|read|receive|resize|send"
    r"|serialize|start|write) |terminating |canceling |invalidating |out of (?:shared )?memory"
    r"|[A-Za-z /]+ \(PID \d+\) (?:was terminated|exited)|out of file descriptors"
    r"|could not \w+ (?:file|directory|shared memory) |archiving write-ahead log file"
    r"|database is not accepting|oldest xmin is far|cutoff for (?:removing|freezing)"
    r"|background worker \"|parameter \"\w+\" cannot"
    r"|automatic (?:aggressive )?(?:vacuum|analyze)|temporary file: |connection (?:to client|rece)"
    r"|[Pp]rocess \d+ (?:still wait|waits for|acquired|detected)|Process(?:es)? holding the lock"
    r"|deadlock detected|current transaction is aborted|permission denied for |cannot execute "
    r"|duplicate key value violates|null value in column|new row for relation|value too long for"
    r"|(?:insert or update|update or delete) on table|End of WAL reached|WAL redo at "
    r"|The transaction has already committed locally|database \"[^\"]*\" must be vacuumed"
    r"|(?:relation|role|database) \"[^\"]*\" (?:does not exist|already exists)"
)
_BEGINNING: Final = re.compile(
    r"invalid input (?:syntax|value) for (?:type|enum) [a-z_ ]+|syntax error|division by zero"
    r"|duration: [\d.]+ ms|parameter \"[\w.]+\" changed|invalid byte sequence|parameters:"
    r"|invalid value for parameter \"[\w.]+\""
    r"|(?:numeric field|integer|bigint|date/time field value) (?:overflow|out of range)"
)


@dataclass(frozen=True, slots=True)
class _LogEntry:
    """A line and its continuations.  A line that PostgreSQL has not written has only `text`."""

    prefix: str
    level: str
    text: str


def redact_postgres_log(log: str, removed: Counter[str]) -> str:
    """Return the log with one line for each entry, and count the changed ones in `removed`."""
    lines = []
    for message in _split_into_messages(log):
        is_raised = any(map(_is_from_user_function, message))
        is_unparsed = any(_UNPARSED.match(e.text) or "42601" in e.prefix for e in message)
        has_statement = any(each.level == "STATEMENT" for each in message)
        for each in message:
            if each.level in ("STATEMENT", "QUERY"):
                # With one quote too many, a value can't be told from the rest.
                kept = REMOVED if is_unparsed else redact_statement(each.text)
            else:
                kept = _redact_entry(each, is_raised=is_raised, has_statement=has_statement)
            removed[VALUES] += kept != each.text
            lines.append(f"{' '.join(_OF_A_PREFIX.findall(each.prefix))}{kept}\n")
    return "".join(lines)


def _is_from_user_function(entry: _LogEntry) -> bool:
    """Whether a user's function has chosen the text.  A terse log has no context."""
    if entry.level == "CONTEXT":
        return _RAISES.search(entry.text) is not None
    return _OF_FUNCTIONS.search(entry.prefix) is not None


def _split_into_messages(log: str) -> Iterator[list[_LogEntry]]:
    """Yield each message together with its details."""
    message: list[_LogEntry] = []
    # PostgreSQL puts a tab after each line break inside an entry.
    for text in filter(None, re.split(r"\n(?!\t)", log)):
        found = None if text.startswith("\t") else _BEGINS.fullmatch(text)
        is_entry = found is not None and "\n" not in found[1]
        entry = _LogEntry(*found.groups()) if found and is_entry else _LogEntry("", "", text)
        if message and entry.level not in _FOLLOWS:
            yield message
            message = []
        message.append(entry)
    yield message


def _redact_entry(entry: _LogEntry, *, is_raised: bool, has_statement: bool) -> str:
    text, first = entry.text, entry.text.partition("\n")[0]
    if is_raised or not entry.level:
        return REMOVED
    if entry.level in ("LOG", "DETAIL") and (before := _BEFORE_SQL.match(text)):
        return before[0] + redact_statement(text[before.end() :])
    is_of_a_query = entry.level == "FATAL" and (has_statement or _BAD_VALUE.match(text))
    if (entry.level in _NOT_RAISED and not is_of_a_query) or _WHOLE.match(text):
        return _remove_quotations(first) + f" {REMOVED}" * (first != text)
    kept = known[0] if (known := _BEGINNING.match(text)) else ""
    return text if kept == text else f"{kept} {REMOVED}".lstrip()


def _remove_quotations(line: str) -> str:
    """Remove all from the first quotation that is no name to the last quote.  It may hold some."""
    for found in _QUOTE.finditer(line):
        if _NOT_FOUND.search(line) or not _NAMED.search(line[: found.end()]):
            last = max(line.rfind('"'), line.rfind("'"))
            is_closed = last > found.start() and line.count('"') % 2 == 0
            return line[: found.start()] + REMOVED + (line[last + 1 :] if is_closed else "")
    return line
