"""The web entry: HAProxy, DNS records and certificates in front of the application.

Each application machine runs an *entry*: HAProxy, nginx and a small controller.  DNS lists the addresses of all
working entries.  An entry passes a request to its own machine's application, or to another entry if that
application is down or drained.  docs/how-to/web-traffic.md describes what users see.

The five subjects, each with its own guide
  haproxy/       serves the requests: the configurations of HAProxy and nginx, the controller and the access log
  dns/           removes a dead machine's address from DNS, and adds it again when it has recovered
  floating/      moves one address between the machines, for a site that does not rely on DNS failover
  certificates/  orders and renews the site's TLS certificate
  drain/         stops the requests to one machine, or shows the maintenance page

When a machine dies
  1. The steward of every node probes each entry every 3 seconds, and writes the results to etcd
     (`state/probe_duty.py`).
  2. An address is down when two nodes have seen it fail for `entry.after_s` (`state/rules/address_health.py`).
  3. The steward of one database node holds the duty `dns` (`dns/duty.py`).  It removes the address at the DNS
     provider, if another address works (`dns/rules/next_change.py`).  If that steward has died with the machine,
     another one takes the duty over after 10 seconds.

Which process runs what
  the steward      the probes on every node, and the duties for DNS, the floating address and the certificate on
                   the database nodes.  `hooks/steward.py` builds them.
  the controller   runs on each entry's machine, and has no access to etcd.  It reports to every node's API, and
                   gets its *orders* in the response: the drains, maintenance mode and the certificate.
  the API          keeps the latest reports in memory, answers with the orders, and stores users' requests in etcd
  a command        asks the API, and waits until the reports show the outcome

The layers.  A row imports only from the rows below it, which import-linter checks.
  hooks/                     how the core finds this part
  api/  checks/  provision/  what combines the subjects: the routes, the checks of the whole site, and installation
  drain/  haproxy/
  certificates/  floating/
  dns/
  state/  file_errors.py     what the subjects share: the probes, the records in etcd and the overview

Related code outside this package
  model/web/        the stored records, the reports and the orders
  config/entry.py   the settings of [entry]
  daemon/entry.py   starts the controller
  simulator/entry/  runs the duties under faults, and checks the invariants E1 to E7 of contributing/invariants.md
"""
