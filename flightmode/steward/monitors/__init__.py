"""The duties that watch the machine, domains and third-party services."""
