"""The keys with which the database nodes sign what they put into etcd.  The witness has none."""

from dataclasses import dataclass, field
from typing import Final

ORDER_KEY: Final = "order-key"
"""The file in secrets/.  It has one word a line."""
_UNSIGNED: Final = "accept-unsigned"


@dataclass(frozen=True, slots=True)
class OrderKeys:
    """The content of that file."""

    keys: tuple[str, ...] = field(default=(), repr=False)
    """The first one signs.  All are accepted, so that a renewal can go from node to node."""
    accepts_unsigned: bool = False
    """True until every node runs a release that signs.  Only the file says so, never etcd."""

    def render_file(self) -> str:
        """Return the text of the file."""
        words = (*self.keys, _UNSIGNED) if self.accepts_unsigned else self.keys
        return "".join(f"{each}\n" for each in words)


def parse_order_keys(text: str) -> OrderKeys:
    """The opposite of `OrderKeys.render_file`."""
    words = text.split()
    return OrderKeys(tuple(each for each in words if each != _UNSIGNED), _UNSIGNED in words)
