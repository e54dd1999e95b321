# Scrapes a local server that was started with `--admin-port 9121`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: holdfast
    static_configs:
      - targets: ["127.0.0.1:9121"]
    # basic_auth:
    #   username: metrics
    #   password_file: /etc/prometheus/holdfast-password
