"""The secret with which CI deploys: a client certificate for the nodes' API, which gives no SSH access.

`secret.py` is the secret's format, which CI reads from an environment variable.  `admission.py` is
`flightmode ci add` and `ci remove`, which run on the owner's computer.  `../rules/orders.py` says what CI may
order, and `CiOrders` in `../orders/` is the client that uses the secret.
"""
