"""The record of what happened, and what is made from it: incidents and the status page."""
