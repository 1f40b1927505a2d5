"""Reads the secret `dns`, and checks it without the network.  No message quotes the secret."""

import base64
import re
from argparse import ArgumentParser
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from difflib import get_close_matches
from typing import Final

from flightmode.errors import DnsSettingsInvalid

TOKEN: Final = "auth_token"
OWN: Final = ("rfc2136", "cloudflare", "linode")
"""The providers that don't use dns-lexicon."""
TESTED: Final = (*OWN, "hetzner", "digitalocean", "route53", "vultr", "scaleway")
"""The providers that the contract suite tests.  The library's others get a warning."""
_UNFIT: Final = ("auto", "localzone", "ddns", "duckdns")
"""They guess the provider, edit a local file, are `rfc2136`, or hold one address."""
_SWEEPING: Final = ("flexibleengine", "godaddy", "joker", "namecheap", "online", "sakuracloud", "valuedomain")
"""For one change, the library deletes all values of the name, or writes other names again."""
_BEARERS: Final = ("cloudflare", "linode", "hetzner", "digitalocean")
_ALGORITHMS: Final = tuple(f"hmac-sha{bits}" for bits in (1, 224, 256, 384, 512))
_AWS: Final = {"aws_access_key_id": "auth_access_key", "aws_secret_access_key": "auth_access_secret"}
_OPTION: Final = re.compile(r"(?:export\s+|--)?([A-Za-z][\w-]*)\s*=\s*([^=].*)")
_LABELS: Final = r"[\w-]{1,63}(\.[\w-]{1,63})*\.?"


@dataclass(frozen=True, slots=True)
class TsigKey:
    """The key that signs dynamic updates."""

    algorithm: str
    name: str
    secret: bytes = field(repr=False)


def check_credentials(provider: str, text: str) -> None:
    """Check the provider's name and the text of its secret.  Raises DnsSettingsInvalid."""
    if provider == "rfc2136":
        parse_tsig_key(text)
    elif provider in OWN:
        parse_token(provider, text)
    else:
        known = _lexicon_options(provider)
        _check_option_names(provider, parse_options(provider, text), known)


def check_provider(provider: str) -> None:
    """Check only the provider's name.  Raises DnsSettingsInvalid."""
    if provider not in OWN:
        _lexicon_options(provider)


def parse_token(provider: str, text: str) -> str:
    """Return the API token of a provider that needs nothing else."""
    options = parse_options(provider, text)
    _check_option_names(provider, options, (TOKEN,))
    return options[TOKEN]


def parse_options(provider: str, text: str) -> dict[str, str]:
    """Read a bare token, or `key=value` lines with the option names of dns-lexicon."""
    lines = [(number, line) for number, line in _numbered_lines(text) if not re.fullmatch(r"#.*|\[.*\]", line)]
    if not lines:
        raise _invalid_secret_error("is empty")
    options: dict[str, str] = {}
    for number, line in lines:
        # A token in base64 may end with "=", like an option that has lost its value.
        if match := _OPTION.fullmatch(f"{line} " if line.startswith("auth_") else line):
            key = match[1].lower().replace("-", "_").removeprefix(f"lexicon_{provider}_")
            key = _AWS.get(key, key)
            value = _strip_quotes(match[2].strip())
        elif len(lines) == 1:
            key = TOKEN
            value = _strip_quotes(line).removeprefix("Bearer ")
        else:
            raise _invalid_secret_error(f"must be one token, or key=value lines, but line {number} is neither")
        if key in options:
            raise _invalid_secret_error(f"sets an option twice, again in line {number}")
        if not value or (key == TOKEN and provider in _BEARERS and not _is_printable_token(value)):
            raise _invalid_secret_error(f"has no usable value in line {number}: a token is one word in ASCII")
        options[key] = value
    _check_required_options(provider, options)
    return options


def parse_tsig_key(text: str) -> TsigKey:
    """Read a key as `tsig-keygen` or `keymgr -t` prints it, or as `algorithm:name:secret`."""
    body = "\n".join(line for _, line in _numbered_lines(text) if not line.startswith(("#", "//")))
    # keymgr prints the short form as a comment.  Somebody may have copied only that line.
    short = _strip_quotes(body or text.strip("\ufeff# \t\r\n")).split(":")
    if len(short) == 3 and "\n" not in body:
        algorithm, name, secret = (part.strip() for part in short)
    else:
        algorithm = _find_single_match(r"(?m)(?:^|[{;]\s*)algorithm[: \t]+\"?([\w.-]+)", body)
        name = _find_single_match(r"(?m)^(?:key[ \t]+|(?:-[ \t]*)?id:[ \t]*)\"?([^\s\"{]+)", body)
        secret = _find_single_match(r"(?m)(?:^|[{;]\s*)secret[: \t]+\"?([^\s\";]+)", body)
    algorithm = algorithm.lower().removesuffix(".")
    if algorithm not in _ALGORITHMS:
        raise _invalid_secret_error(f"must name one of the algorithms {', '.join(_ALGORITHMS)}")
    if not re.fullmatch(_LABELS, name, re.ASCII) or len(name) > 253:
        raise _invalid_secret_error("has a key name that is not a DNS name")
    try:
        decoded = base64.b64decode(secret, validate=True)
    except ValueError:
        decoded = b""
    if not decoded:
        raise _invalid_secret_error("has a key that is not valid base64: copy it again")
    return TsigKey(algorithm, name, decoded)


def mask_secrets(text: str, secrets: Iterable[str]) -> str:
    """Make a provider's own words fit for a message: one short line without the credentials."""
    for secret in sorted(secrets, key=len, reverse=True):
        # Short values, like "true", are options.  A URL may have escaped any other character.
        if len(secret) > 5:
            signs = (
                character if character.isalnum() else f"(?:{re.escape(character)}|%{ord(character):02x})"
                for character in secret
            )
            text = re.sub("".join(signs), "***", text, flags=re.IGNORECASE)
    return " ".join("".join(character if character.isprintable() else " " for character in text).split())[:200]


def _check_required_options(provider: str, options: Mapping[str, str]) -> None:
    if provider == "route53" and not {*_AWS.values()} <= options.keys():
        # Without them, boto3 would use whatever other credentials the machine has.
        raise _invalid_secret_error("needs two lines for route53: auth_access_key=... and auth_access_secret=...")
    if provider in _BEARERS and TOKEN not in options:
        raise _invalid_secret_error(f"must hold the API token for {provider}, alone or as {TOKEN}=...")
    if provider == "scaleway" and "auth_secret_key" not in options:
        raise _invalid_secret_error("needs this line for scaleway: auth_secret_key=...")
    if provider == "hetzner" and len(options[TOKEN]) == 32:
        raise _invalid_secret_error("holds a token of Hetzner's old DNS API: create one in the Hetzner Console")


def _check_option_names(provider: str, options: Collection[str], known: Collection[str]) -> None:
    if not {*options} <= {*known}:
        names = ", ".join(sorted(known))
        raise _invalid_secret_error(f"may only have key=value lines with these keys for {provider}: {names}")


def _lexicon_options(provider: str) -> Collection[str]:
    # The steward imports this module, and must not load dns-lexicon.
    from lexicon._private import discovery

    if provider in _SWEEPING:
        raise DnsSettingsInvalid(
            f'entry.dns.provider: "{provider}" is not supported, because dns-lexicon could change '
            "your other records there: move the zone to another DNS provider"
        )
    known = [name for name in discovery.find_providers() if name not in _UNFIT]
    if provider not in known:
        close = get_close_matches(provider.lower(), [*OWN, *known], n=1, cutoff=0.8)
        advice = f'write "{close[0]}"' if close else f"use one of {', '.join(TESTED)}"
        raise DnsSettingsInvalid(f'entry.dns.provider: "{provider}" is not supported: {advice}')
    if discovery.find_missing_extras(provider):
        text = f'entry.dns.provider: "{provider}" needs a library that Flightmode does not install'
        raise DnsSettingsInvalid(text)
    parser = ArgumentParser(add_help=False)
    discovery.load_provider_module(provider).Provider.configure_parser(parser)
    return [action.dest for action in parser._actions]


def _numbered_lines(text: str) -> list[tuple[int, str]]:
    lines = enumerate(text.replace("\ufeff", "").replace("\u200b", "").splitlines(), 1)
    return [(number, line.strip()) for number, line in lines if line.strip()]


def _strip_quotes(value: str) -> str:
    has_quotes = len(value) > 1 and value[0] + value[-1] in ('""', "''", "\u201c\u201d")
    return value[1:-1].strip() if has_quotes else value


def _is_printable_token(value: str) -> bool:
    return re.fullmatch(r"[!#-&(-~]+", value) is not None


def _find_single_match(pattern: str, text: str) -> str:
    matches = re.findall(pattern, text)
    if len(matches) != 1:
        raise _invalid_secret_error(
            "must hold one TSIG key, as `tsig-keygen` or `keymgr -t` prints it, or as algorithm:name:secret"
        )
    return str(matches[0])


def _invalid_secret_error(what: str) -> DnsSettingsInvalid:
    return DnsSettingsInvalid(f"the secret `dns` {what}")
