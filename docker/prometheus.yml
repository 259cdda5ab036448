# Prometheus configuration for compose.yaml: scrapes every program and loads the alert rules.
global:
  scrape_interval: 5s

rule_files: [/etc/prometheus/alerts/*.yaml]

# setup.sh writes the target files, including each target's scheme.
scrape_configs:
  - job_name: scatter-node
    file_sd_configs: [{files: [/etc/scatter/node.yaml]}]
    tls_config: {ca_file: /etc/scatter/authority.pem}
    authorization: {credentials_file: /etc/scatter/prometheus.token}
  - job_name: scatter-gateway
    file_sd_configs: [{files: [/etc/scatter/gateway.yaml]}]
    tls_config: {ca_file: /etc/scatter/authority.pem}
    authorization: {credentials_file: /etc/scatter/prometheus.token}
  - job_name: scatter-admin
    file_sd_configs: [{files: [/etc/scatter/admin.yaml]}]
    tls_config: {ca_file: /etc/scatter/authority.pem}
    authorization: {credentials_file: /etc/scatter/prometheus.token}
