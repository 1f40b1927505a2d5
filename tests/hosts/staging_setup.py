"""The setup that `test_staging.py` shares with other tests."""

from tests.hosts.machines import Founder


def lets_in(me: Founder) -> None:
    """Admit the founder's own machine.  A client that may reach the database may reach the copy."""
    rule = f'[[postgres.hba]]\ntype = "hostssl"\naddress = "{me.hosts.entrance}/32"\n'
    me.toml.write_text(f"{me.toml.read_text()}\n{rule}")
