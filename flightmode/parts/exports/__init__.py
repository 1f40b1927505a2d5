"""Turns a dump into a script that gives the same answers on another server."""
