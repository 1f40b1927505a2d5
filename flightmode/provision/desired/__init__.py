"""The files and units that a host should have."""
