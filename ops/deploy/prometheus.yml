# How Prometheus scrapes a cluster. Files are relative to this one. See ops/docs/monitoring.md.
rule_files: [alerts.yml]
scrape_configs:
  - job_name: moso
    scheme: https
    tls_config: {ca_file: moso-ca.pem}
    authorization: {credentials_file: moso.token}
    static_configs:
      # By the names that are in the nodes' certificates.
      - targets: [moso1.example:7402, moso2.example:7402, moso3.example:7402]
