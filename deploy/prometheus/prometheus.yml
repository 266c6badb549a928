# Scrapes three nodes that were started with --metrics-bind 0.0.0.0:9176, where no login is needed: keep that port where only
# the metrics collectors reach it. Without it, scrape the control plane (port 9174) with `basic_auth` of a user whose role has
# the permission `metrics`. Nodes with --ssl speak TLS there too: start them with --metrics-without-tls, or set `scheme: https` and
# `tls_config` here. The series by prefix and by user need such a login, with the permission `inspect` too.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules.yml

scrape_configs:
  - job_name: vaylix
    static_configs:
      - targets: ["n1:9176", "n2:9176", "n3:9176"]
