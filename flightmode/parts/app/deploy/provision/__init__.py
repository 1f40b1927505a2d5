"""What a host gets for the application."""
