"""What the nodes know of the entries: the probes, the records in etcd, and the overview.

Two sources are kept apart.  A *probe* is a node's HTTPS request to an entry, and shows what a customer would get.
Only probes decide whether an address is down.  A *report* is what an entry's controller says about its HAProxy.  A
missing report proves nothing, because HAProxy serves without its controller.

The flow
  1. The duty `entry-probes` runs on every node, including the witness.  It publishes how long each address has been
     healthy or failing: after each round while a result is new, and otherwise every 15 seconds.
  2. A failure counts only if two nodes see it, because a single node may itself be cut off.
  3. The other duties read the probes and their own records from one snapshot of etcd.
  4. Each node's API combines the records and the latest reports into an `EntryOverview`.  Commands and checks work
     from that.

The stored state, below /flightmode-entry/CLUSTER/ in etcd
  probes/NODE, trials/NODE   a node's probes, and its last test of the DNS provider.  Only that node writes them.
  wishes                     what users have requested: drains, maintenance mode, and a test of DNS.  The API writes it.
  dns, floating, certificate the record of the duty with that name, which its holder changes by compare-and-swap
  fault                      the fault that a drill asks of one entry

After a crash
  A restarted or frozen steward counts each result's duration from zero, so it can delay a failover but not cause one.
  The probes of a dead node stop counting after 40 seconds.  Reports are not stored, and arrive again within 5 seconds.

Reading order
  probe_duty.py            the duty, with https_probe.py for one probe and rules/probe_streaks.py for the durations
  rules/address_health.py  when an address is down, and when it is healthy
  records.py               the records in etcd.  snapshot.py shares one read among the duties.
  rules/overview.py        queries on an overview.  rules/site_facts.py arranges it by machine, for the checks.
  node_requests.py         how a command fetches the overview, sends a request, and waits for a condition
"""
