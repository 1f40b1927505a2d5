"""Turns a commit into a built release on each machine."""
