"""What the nodes know of the entries: the probes, the records in etcd, and the overview."""
