"""Checks of the site as a whole, which combine the subjects.  Each subject has its own findings in its `rules/`.

  rules/findings.py        whether each entry and application serves, and whether there is one to spare
  rules/proxy_findings.py  lowers the alarms about a proxy whose application gets no customers
  rules/readiness.py       what is missing until every machine is healthy, in DNS, and has a certificate
  readiness.py             `flightmode entry --wait`, which ends with the requests of public_url.py
  preflight_facts.py       has the nodes test the DNS provider.  rules/preflight.py makes the lines of `preflight`.

`hooks/health.py` lists all checks in their order.
"""
