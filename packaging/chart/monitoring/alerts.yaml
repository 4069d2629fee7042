# Prometheus alert rules. Scrape all hosts of one cluster with the same job label.
groups:
  - name: cloister
    rules:
      - alert: CloisterNoLeader
        expr: max by (job) (max_over_time(cloister_lifecycle_leading[1d])) unless on (job) cloister_lifecycle_leading == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no leader, so the API is down. Run `cloister server ls` on a server."
      - alert: CloisterServerNotReady
        expr: cloister_server_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.server }} is unreachable or lacks data. Run `cloister server ls`."
      - alert: CloisterNodeDown
        expr: cloister_node_state{state="down"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.name }} is down. Start it, or run `cloister node rm`."
      - alert: CloisterNodeAlmostFull
        expr: cloister_node_allocated / cloister_node_capacity > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has allocated more than 90% of its {{ $labels.resource }}. Add a node."
      - alert: CloisterCreatesQueue
        expr: cloister_node_create_queue_age_seconds > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Creates wait for more than 10 seconds on {{ $labels.instance }}. Add a node, or raise pool-max."
      - alert: CloisterAPIErrors
        expr: sum by (job) (rate(cloister_api_requests_total{status=~"5.."}[5m])) / sum by (job) (rate(cloister_api_requests_total[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 5% of the API requests fail. Read the log of the leader."
      - alert: CloisterTimeoutsLate
        expr: histogram_quantile(0.99, rate(cloister_lifecycle_lag_seconds_bucket[10m])) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Sandboxes outlive their timeouts. Check the load of the leader."
      - alert: CloisterQuotaAlmostReached
        expr: cloister_project_usage / cloister_project_quota > 0.9
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "Project {{ $labels.project }} uses more than 90% of its quota for {{ $labels.resource }}."
      - alert: CloisterBackupOverdue
        expr: time() - (cloister_backup_last_success_timestamp_seconds > 0) > 2 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The last backup is more than two days old. Run `cloister status`."
      - alert: CloisterBackupsFail
        expr: increase(cloister_backup_failures_total[1h]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A scheduled backup has failed. Run `cloister events --type backup_failed`."
      - alert: CloisterAuditRecordsLost
        expr: increase(cloister_audit_lost_total[15m]) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} drops audit records. Check its disk."
      - alert: CloisterProxyDisconnected
        expr: cloister_routes_stale_seconds > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has lost the leader, and cannot route to new sandboxes."
      - alert: CloisterListedProxyMissing
        expr: cloister_listed_proxies_missing > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A listed proxy is unreachable, which suspends idle timeouts for an hour. Run `cloister proxy ls`."
      - alert: CloisterCertificateExpires
        expr: cloister_acme_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "The public certificate of {{ $labels.instance }} is missing or expires within a week. Run `cloister cert ls`."
