"""What etcd stores for drills."""
