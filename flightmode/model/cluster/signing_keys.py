"""The keys with which the database nodes sign what they put into etcd.  The witness has none."""

from dataclasses import dataclass, field
from typing import Final

ORDER_KEY: Final = "order-key"
"""The file in secrets/.  It has one word a line."""
ACCEPT_UNSIGNED: Final = "accept-unsigned"
"""A word that is no key.  In the cluster's directory, it tells 0.3.0 that etcd may have unsigned records."""


@dataclass(frozen=True, slots=True)
class OrderKeys:
    """The content of that file."""

    keys: tuple[str, ...] = field(default=(), repr=False)
    """The first one signs.  All are accepted, so that a renewal can go from node to node."""

    def render_file(self) -> str:
        """Return the text of the file."""
        return "".join(f"{key}\n" for key in self.keys)


def parse_order_keys(text: str) -> OrderKeys:
    """The opposite of `OrderKeys.render_file`."""
    return OrderKeys(tuple(word for word in text.split() if word != ACCEPT_UNSIGNED))
