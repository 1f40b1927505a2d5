"""Removes known secrets from a text, and whatever looks like a secret.

In JSON, a match ends with its string, so the file stays valid.
"""

import re
from collections import Counter
from collections.abc import Collection, Iterator
from typing import Final

REMOVED: Final = "[***]"
"""Shorter than any known secret, so that it can't contain one."""
KNOWN: Final = "known secrets"

_WORD: Final = r"""[^\s"'\\]"""
_NAME: Final = r"(?:pass(?:word|wd|phrase)|pwd|[_-]pass|secret|token|apikey|[_-]key|key[_-]id|topic|signature)"
_IN_STRING: Final = r'(?:[^"\\\n]|\\.)'
_BEGIN: Final = "-----BEGIN [A-Z ]*PRIVATE KEY-----"
_CUT_KEY: Final = r"(?:\s*[\w+/=]{16,}|\\+[nr])*"
_PATTERNS: Final = tuple(
    (kind, re.compile(pattern))
    for kind, pattern in (
        ("private keys", rf"(?s)({_BEGIN}(?:.{{0,9000}}?-----END [A-Z ]+-----|{_CUT_KEY}))"),
        ("password hashes", r"(SCRAM-SHA-256\$\d+:[\w+/=$:]+)"),
        ("password hashes", r"(md5[0-9a-f]{32})"),
        ("logins in URLs", r'://([^\s"\\]*)@'),
        # The path of a heartbeat, a webhook or a topic is its secret.
        ("paths of URLs", r'://[^\s"\\/?#]*[/?#]([^\s"\\]+)'),
        ("alert addresses", rf"://(?<!http://)(?<!https://)([^\s\"'\\/.]+)(?!{_WORD}*\.)"),
        ("signed links", r"/acknowledge/([\w.=-]+)"),
        ("tokens", r"(?:Bearer|bearer|Basic|: Token) ([\w.~+/=-]{8,})"),
        ("tokens", r"((?:tk_|[sr]k_live_|[sr]k_test_|gh[pousr]_|xox[abp]-|AKIA|ASIA)[\w-]{16,})"),
        ("tokens", r"(eyJ[\w-]{8,}\.[\w-]+\.[\w-]*)"),
        ("tokens", r"(:AA[\w-]{30,})"),
        (
            "named values",
            rf"(?i){_NAME}(?:"
            rf'"? ?[=:] ?"(?![,}}\]])({_IN_STRING}+)"'
            rf'|(?:\\+")? ?[=:]? ?\\+"([^"\n]*?)\\+"'
            rf"|'? ?[=:]? ?'((?:[^'\"\n]|'')+)'"
            rf"|(?: ?= ?|: )(?!(?:true|false)(?!{_WORD}))({_WORD}+))",
        ),
        ("named values", rf"--[\w-]*(?:password|secret|token|key) ({_WORD}+)"),
        ("named values", rf"(?:requirepass|masterauth|auth-pass {_WORD}+) ({_WORD}+)"),
    )
)
_BEFORE_VALUES: Final = (
    r"(?:ERROR|WARNING|NOTICE|STATEMENT|DETAIL|HINT|QUERY|CONTEXT):  |\bLINE \d+: "
    r"|\bKey (?=\()|Failing row contains |at or near |malformed \w+ literal"
    r"|invalid input (?:syntax|value) |invalid value for parameter |out of range: "
    r"|`(?i:select|insert|update|delete|merge|with|call|copy|alter|create|drop|set|do) "
    r"|\b(?:column|relation|role|user|database|schema|type|function|value|file) (?=\\*\")"
)
"""Flightmode's own messages may quote PostgreSQL's, or a statement.  The rest goes from here on."""
_VALUES_IN_JSON: Final = re.compile(rf"(?:{_BEFORE_VALUES})({_IN_STRING}+)")
_VALUES_IN_TEXT: Final = re.compile(rf"(?:{_BEFORE_VALUES})(.+(?:\n[ \t].*)*)")


def redact_secrets(
    text: str, forms: Collection[str], removed: Counter[str], *, quotes_postgres: bool = True, is_json: bool = False
) -> str:
    """Return the text without `forms` and without the patterns, and count them in `removed`.

    All matches are found in the original.  One removal could otherwise hide a part of another.
    """
    values = "values of queries", _VALUES_IN_JSON if is_json else _VALUES_IN_TEXT
    patterns = (*_PATTERNS, values) if quotes_postgres else _PATTERNS
    spans = [*_find_known_secrets(text, forms)]
    for kind, pattern in patterns:
        spans += [(*each.span(each.lastindex or 0), kind) for each in pattern.finditer(text)]
    parts, at = list[str](), 0
    for start, end, kind in sorted(spans):
        if start >= at:
            parts += (text[at:start], REMOVED)
            removed[kind] += 1
        at = max(at, end)
    return "".join((*parts, text[at:]))


def _find_known_secrets(text: str, forms: Collection[str]) -> Iterator[tuple[int, int, str]]:
    for form in forms:
        at = text.find(form)
        while at >= 0:
            yield at, at + len(form), KNOWN
            at = text.find(form, at + 1)
