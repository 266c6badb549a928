"""What the programs share that compare Vaylix with etcd or Redis."""
