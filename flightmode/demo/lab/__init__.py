"""Test hosts on one machine, which can be cut off and switched off."""
