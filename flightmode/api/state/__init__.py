"""What the API knows about the node: the agent's snapshots and the steward's files."""
