"""What the nodes' API serves for the application.  `../../hooks/api.py` adds it to the API.

endpoints.py  describes /releases and the paths below it.  Every node loads it, so keep its imports few
routes.py     handles them on a database node: uploads, new orders (see `../orders/`) and their progress
status.py     the application's section of /status
"""
