# Scrapes three nodes started with --metrics-bind 0.0.0.0:9176. That port is unauthenticated, so expose it only to your metrics
# collectors. If the nodes use --ssl, either start them with --metrics-without-tls, or set `scheme: https` and `tls_config` here.
#
# Alternatively, scrape the control plane (port 9174) with `basic_auth`, as a user with the `metrics` permission. Per-prefix and
# per-user series require an authenticated scrape by a user who also has the `inspect` permission.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules.yml

scrape_configs:
  - job_name: vaylix
    static_configs:
      - targets: ["n1:9176", "n2:9176", "n3:9176"]
