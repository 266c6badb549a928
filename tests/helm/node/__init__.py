"""A Kubernetes of one machine, made of local programs. Its store is Vaylix."""
