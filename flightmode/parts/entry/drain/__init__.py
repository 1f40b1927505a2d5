"""Drains and maintenance mode: takes customers off one machine, or off the whole site.

A drain stops new requests to one machine's application, on all entries.  That machine's entry keeps forwarding to the
others.  Unless the drain is `--app-only`, the machine also gives up its DNS records or the floating address.  In
maintenance mode, all entries show the maintenance page.

The flow
  1. A command posts the request to any node.  The API refuses a drain if no other application would serve, and
     otherwise stores it in the record `wishes` in etcd.
  2. Each controller gets the wishes in the response to its next report, and sets them in HAProxy.  The duties `dns` and
     `floating` read them from etcd.
  3. The command waits until it has seen the outcome: every running entry has confirmed that revision, the requests
     under way have ended, the address has left DNS, and its TTL has passed.

After a crash
  The request stays in etcd, so an interrupted command can be repeated.  An operation such as an upgrade notes its own
  drain in the operator's directory.  When it is repeated, it ends that drain, and never one that the user has made.

Reading order
  commands.py          `flightmode drain`, `undrain` and `maintenance`
  rules/wishes.py      which requests the API accepts
  rules/progress.py    what a command still waits for
  temporary.py         the drain for the duration of an operation
  leaving_machines.py  the drain of machines that leave the cluster
  rules/removal.py     when `provision` may remove an entry that flightmode.toml no longer names
"""
