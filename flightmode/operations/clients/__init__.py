"""How a command reaches the nodes: HTTPS and SSH."""
