"""The keys and tokens for third-party services, and when each of them expires.

Ours never end: the API's token and the passwords of PostgreSQL.  Telegram's and Pushover's don't
either.  What ntfy gives may, and ntfy tells it; of all others only the owner can know.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from flightmode.config.storage import Kind
from flightmode.errors import AddressWrong, NotDelivered
from flightmode.notify.addresses import channel
from flightmode.notify.ntfy import Ntfy
from flightmode.preflight.flight import Token

if TYPE_CHECKING:
    from flightmode.config import Config

_NEVER = "never"


async def tokens_of(config: "Config", addresses: Mapping[str, Sequence[str]]) -> tuple[Token, ...]:
    """All that may end, as far as is known here.

    `addresses`: of each person, as they were typed; nothing, where this machine does not have them.
    """
    found = [_written("the key of the backup storage", config.backup.key_ends)]
    if config.backup.kind is Kind.S3 and not config.backup.key_ends:
        found = [Token("the key of the backup storage", None, "backup.key_ends is not set")]
    for key, person in config.people.items():
        what = f"the token for alerts to {person.name or key}"
        if person.token_ends:
            found.append(_written(what, person.token_ends))
            continue
        found += [each async for each in _asked(what, key, addresses.get(key, ()))]
    return tuple(each for each in found if each is not None)


def _written(what: str, ends: str) -> Token | None:
    """As its owner says it: it is over when that day begins."""
    if not ends:
        return None
    if ends == _NEVER:
        return Token(what, None)
    return Token(what, datetime.fromisoformat(ends).replace(tzinfo=UTC).timestamp())


async def _asked(what: str, person: str, addresses: Sequence[str]) -> AsyncIterator[Token]:
    """As its service says it."""
    for address in addresses:
        try:
            one = channel(address)
        except AddressWrong:
            # `people test` tells of that.
            continue
        try:
            if isinstance(one, Ntfy) and one.has_token:
                yield Token(what, await one.token_ends_wall_s())
        except NotDelivered as failure:
            text = f"{failure.message}, and people.{person}.token_ends is not set"
            yield Token(what, None, text)
        finally:
            await one.close()
