"""What the agent's process needs around its loop."""
