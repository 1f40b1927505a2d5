"""Deploys the application, and restarts it without a pause."""
