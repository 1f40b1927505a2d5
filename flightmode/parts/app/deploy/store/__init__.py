"""The application's records in etcd."""
