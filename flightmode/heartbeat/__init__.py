"""Sends, receives and authenticates heartbeats between the nodes."""
