"""The site's TLS certificate: orders it from an ACME authority such as Let's Encrypt, and renews it.

The duty `certificate` does this, in the steward of one database node at a time.  With `entry.certificate = "own"`
there is no duty, and `provision` copies the user's certificate to the entries.

The flow
  1. An order is due when the authority recommends it (ARI), or else after two thirds of the lifetime.  It is also due
     when the domains or the authority have changed.
  2. The duty stays below Let's Encrypt's rate limits: four failures an hour, and five certificates a week.  It
     measures them by the authority's clock, so that a node's wrong clock does no harm.
  3. It first tries the HTTP challenge itself, because a failed validation counts toward those limits.  All addresses
     in DNS must answer, because the authority may choose any.  HAProxy computes the answer from the account's
     thumbprint, so no token has to be distributed.
  4. If a domain is a wildcard, all domains are validated by TXT records instead (DNS-01).
  5. The new certificate is checked, and stored in etcd.  The entries get it in the response to their next report, and
     serve the old one until then.

The stored state
  One record (`SiteCertificate`) has the account's key, the certificate with its key, the recent attempts, the open
  order, and the TXT records to remove.  The store encrypts the keys, so that the witness can't read them.

After a crash
  Each step is in etcd before the next one begins, so any database node can finish the order.  An attempt counts as
  failed until it has brought a certificate, so repeated crashes can't exhaust the rate limits.

Reading order
  duty.py            the duty
  rules/renewal.py   when to order, and what to record
  http_challenge.py  the trial of the HTTP challenge
  dns_challenge.py   the TXT records
  port.py            the interface to an authority, which acme/ implements in a child process
  rules/findings.py  the findings about expiry and renewal
  provision.py       the user's own certificate, and the roots that the probes trust
"""
