"""Installs the web entry on a host, and removes it.  The subjects supply their own files and units.

operator_files.py  collects the files and secrets from the operator's directory
desired_state.py   adds them to a host's desired state, with the packages and units
host_facts.py      finds out what a host has
plan.py            the steps that the desired state can't express, such as a removal
remove_entries.py  removes an entry once customers no longer come to it
"""
