"""What a long-running program sets up first."""
