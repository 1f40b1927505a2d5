"""Collects the facts of this node's record.  It is no duty, because it must run without etcd."""
