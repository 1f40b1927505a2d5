"""What a host gets for the web entry."""
