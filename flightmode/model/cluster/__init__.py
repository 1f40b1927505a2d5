"""What the nodes agree on, and what an agent sees, decides and does."""
