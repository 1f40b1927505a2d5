"""Creates and reads a data directory."""
