"""What the database nodes store for the orders (requests to deploy, roll back or restart; see `../orders/`).

records.py           in etcd: the open order, its progress, the last outcomes and the releases
cluster_activity.py  reads from etcd what may delay an order: a flight, a drill, an upgrade or another command
archives.py          on a node's disk: the uploaded archives
"""
