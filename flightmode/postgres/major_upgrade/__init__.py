"""Upgrades the local data directory to another major version of PostgreSQL."""
