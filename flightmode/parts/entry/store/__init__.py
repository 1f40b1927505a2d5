"""What etcd stores for the web entry."""
