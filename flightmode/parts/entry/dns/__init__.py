"""DNS failover: keeps only the addresses of working entries in the site's A and AAAA records.

The duty `dns` does this, in the steward of one database node at a time.  It follows the invariants E1 to E7 of
contributing/invariants.md.  It only runs if `entry.dns.provider` is set.

The flow
  1. The duty reads all nodes' probes from etcd.  An address is down when two nodes have seen it fail for
     `entry.after_s`, which is 15 seconds by default.
  2. `rules/next_change.py` chooses one address to add or remove.  A removal needs another address that works, so a
     name never loses its last one, and an application that fails everywhere changes nothing.  An address that was
     never an entry's is left alone.  A drained machine's address is removed too.
  3. The duty writes the change to the ledger in etcd, sends it to the provider, and reads the records back.  The
     provider's adapter refuses the change if the records differ from those on which it was decided.
  4. A removed address returns after it has been healthy for a minute.  Each further failure within an hour doubles
     that time, so that a flapping machine stays out.

Customers follow later: the provider must publish the change, and resolvers keep the old answer for the TTL.

The stored state
  The *ledger* (`DnsDutyState`) has the records as they were last read, the addresses that Flightmode owns, the
  removals whose outcome is unknown, the addresses that wait to return, and the latest changes.

After a crash
  Another database node takes the duty over after 10 seconds, and reads all records again.  Its predecessor's last call
  may still reach the provider, and most providers have no compare-and-swap.  So an address with an unconfirmed removal
  does not count as working until that call can no longer arrive.  Without etcd or the provider's API, DNS stays as
  it is.

Reading order
  duty.py               the duty `dns`
  rules/next_change.py  which address is added or removed
  rules/ledger.py       what the duty remembers
  port.py               the interface to a provider, and to a zone's name servers
  providers/            the implementations for the providers' APIs
  trial_duty.py         the duty `dns-trial`, by which `preflight` has each database node write a test record.
                        rules/failover_trial.py then has the duty `dns` remove and restore one real address.
  rules/findings.py     the findings about the probes and the records
  provision.py          the provider's credentials
  authoritative_servers.py, resolve.py  read DNS from a zone's own servers, and as a client does.  record_types.py and
                        tcp_exchange.py serve them and the providers.
"""
