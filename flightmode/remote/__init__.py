"""Run commands and write files on other hosts over SSH, with pinned host keys."""
