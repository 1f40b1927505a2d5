"""The record of what happened, and what is made from it: incidents and the status page.

Each steward writes its node's record to a local file (contributing/record.md).  No node has the complete history, so
a reader asks all nodes, and `rules/` merges their responses.
"""
