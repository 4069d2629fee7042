# Each cluster is healthy at the first evaluation, where no alert may be active, and faulty at the second.
rule_files: [../../../packaging/chart/monitoring/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'cloister_lifecycle_leading{job="a"}', values: 1x60 stale}
    promql_expr_test:
      - {eval_time: 1h, expr: ALERTS, exp_samples: []}
      - eval_time: 2h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="CloisterNoLeader"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'cloister_server_ready{server="b"}', values: 1x60 0x90}
    promql_expr_test:
      - {eval_time: 1h, expr: ALERTS, exp_samples: []}
      - eval_time: 2h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="CloisterServerNotReady"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'cloister_node_state{name="a", state="ready"}', values: 1x60 stale}
      - {series: 'cloister_node_state{name="a", state="down"}', values: _x61 1x90}
    promql_expr_test:
      - {eval_time: 1h, expr: ALERTS, exp_samples: []}
      - eval_time: 2h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="CloisterNodeDown"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'cloister_node_allocated{resource="memory_bytes"}', values: 80x60 95x90}
      - {series: 'cloister_node_capacity{resource="memory_bytes"}', values: 100x150}
    promql_expr_test:
      - {eval_time: 1h, expr: ALERTS, exp_samples: []}
      - eval_time: 2h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="CloisterNodeAlmostFull"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'cloister_node_create_queue_age_seconds', values: 1x60 30x90}
    promql_expr_test:
      - {eval_time: 1h, expr: ALERTS, exp_samples: []}
      - eval_time: 2h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="CloisterCreatesQueue"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'cloister_api_requests_total{status="404"}', values: 0+100x150}
      - {series: 'cloister_api_requests_total{status="503"}', values: 0x60 0+60x90}
    promql_expr_test:
      - {eval_time: 1h, expr: ALERTS, exp_samples: []}
      - eval_time: 2h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="CloisterAPIErrors"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'cloister_lifecycle_lag_seconds_bucket{le="1"}', values: 0+10x60 600x90}
      - {series: 'cloister_lifecycle_lag_seconds_bucket{le="5"}', values: 0+10x150}
      - {series: 'cloister_lifecycle_lag_seconds_bucket{le="+Inf"}', values: 0+10x150}
    promql_expr_test:
      - {eval_time: 1h, expr: ALERTS, exp_samples: []}
      - eval_time: 2h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="CloisterTimeoutsLate"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'cloister_project_usage{project="a"}', values: 8x60 10x90}
      - {series: 'cloister_project_quota{project="a"}', values: 10x150}
    promql_expr_test:
      - {eval_time: 1h, expr: ALERTS, exp_samples: []}
      - eval_time: 2h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="CloisterQuotaAlmostReached"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'cloister_backup_last_success_timestamp_seconds{job="a"}', values: 60x3000}
      - {series: 'cloister_backup_last_success_timestamp_seconds{job="never"}', values: 0x3000}
    promql_expr_test:
      - {eval_time: 47h, expr: ALERTS, exp_samples: []}
      - eval_time: 49h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="CloisterBackupOverdue"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'cloister_backup_failures_total', values: 0x60 0+60x90}
    promql_expr_test:
      - {eval_time: 1h, expr: ALERTS, exp_samples: []}
      - eval_time: 2h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="CloisterBackupsFail"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'cloister_audit_lost_total', values: 0x60 0+60x90}
    promql_expr_test:
      - {eval_time: 1h, expr: ALERTS, exp_samples: []}
      - eval_time: 2h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="CloisterAuditRecordsLost"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'cloister_routes_stale_seconds', values: 0x60 0+60x90}
    promql_expr_test:
      - {eval_time: 1h, expr: ALERTS, exp_samples: []}
      - eval_time: 2h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="CloisterProxyDisconnected"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'cloister_listed_proxies_missing', values: 0x60 1x90}
    promql_expr_test:
      - {eval_time: 1h, expr: ALERTS, exp_samples: []}
      - eval_time: 2h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="CloisterListedProxyMissing"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'cloister_acme_certificate_expiry_timestamp_seconds', values: 608500x150}
    promql_expr_test:
      - {eval_time: 1h, expr: ALERTS, exp_samples: []}
      - eval_time: 2h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="CloisterCertificateExpires"}', value: 1}]
