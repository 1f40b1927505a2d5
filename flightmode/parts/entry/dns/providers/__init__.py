"""The implementations of `DnsProvider` in `dns/port.py`.

`build.py` chooses one by the settings.  Each implements only the requests of `DnsProviderApi`.  `safety_wrapper.py`
adds the deadlines, compares the records before a change, and checks each removal afterwards.  Only RFC 2136 and
Route 53 make the comparison and the change in one atomic step.

  rfc2136.py, cloudflare.py, linode.py      run in the steward
  lexicon_apis.py, route53.py, scaleway.py  use dns-lexicon.  lexicon_subprocess.py starts lexicon_child.py for each
                                            call, because the library is large and sets no timeouts.
  credentials.py                            parses the secret `dns`
  rest_client.py, http_failure.py           requests to JSON APIs, and their errors
"""
