"""Failover by one address that moves between the machines, so that customers need not wait for a TTL.

A *hook* changes the routing.  It is a built-in recipe for a provider, or the user's own program.

A floating address is on one machine at a time
  1. The duty `floating` runs in the steward of one database node.  When two nodes have seen the address's holder fail,
     or the holder is drained, it chooses a healthy entry.  The address does not move back after a recovery.
  2. The duty writes that choice to etcd (`FloatingRecord`), calls the hook with `assign`, and records the outcome.
  3. It repeats the call, at intervals that grow from 10 seconds to 10 minutes.  That undoes an earlier call for another
     machine which has reached the provider late.

An anycast address is on all machines at once
  Each entry's controller announces the route while its HAProxy runs and the machine is not drained.  This needs no
  duty and stores nothing.  HAProxy's unit withdraws the route when it stops, even if no controller runs.

After a crash
  Another database node takes the duty over, and calls the hook again for the machine in the record.  A call can safely
  be repeated.  Without etcd, a floating address does not move.

Reading order
  rules/holder.py    which machine holds or announces the address
  duty.py            the duty `floating`
  announcer.py       the controller's part, for anycast
  address_hook.py    how a hook is called.  The recipes are hetzner.py and digitalocean.py, which share cloud_api.py,
                     and bird.sh.
  rules/progress.py  what a drain waits for
  rules/findings.py  the findings
  provision.py       the hook's files, packages and lines in the units
"""
