"""The command line. The verbs are in `commands/`."""
