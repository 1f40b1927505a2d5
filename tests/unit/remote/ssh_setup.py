"""The setup that `test_ssh.py` shares with other tests."""

import asyncssh


def other_key() -> str:
    made = asyncssh.generate_private_key("ssh-ed25519").export_public_key().decode()
    return made.split()[1]
