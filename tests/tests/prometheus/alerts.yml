# What the alerts say of a healthy cluster and of one in trouble:
#   promtool test rules tests/tests/prometheus/alerts.yml
# `cargo test --test prometheus -- --ignored` also runs it with the other names that exporters give the metrics.
rule_files: [../../../docs/alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'memberlist_suspicions_expired{cluster="blue",node="a"}'
        values: '3+0x180'
      - series: 'memberlist_health_score{cluster="blue",node="a"}'
        values: '0+0x180'
      - series: 'memberlist_suspicions_refuted{cluster="blue",node="a"}'
        values: '0+0x180'
      - series: 'memberlist_drops{cluster="blue",node="a",reason="label"}'
        values: '0+0x180'
      - series: 'memberlist_drops{cluster="blue",node="a",reason="stale_news"}'
        values: '0+600x180'
      - series: 'memberlist_encryption_failures{cluster="blue",node="a",cause="wrong_key"}'
        values: '0+0x180'
      - series: 'memberlist_quic_handshakes_failed{cluster="blue",node="a"}'
        values: '0+0x180'
      - series: 'memberlist_tcp_handshakes_failed{cluster="blue",node="a"}'
        values: '0+0x180'
      - series: 'memberlist_members{cluster="blue",node="a",state="alive"}'
        values: '2+0x180'
      - series: 'memberlist_members{cluster="blue",node="b",state="alive"}'
        values: '2+0x180'
      - series: 'memberlist_view_disagreements{cluster="blue",node="a"}'
        values: '0+0x180'
      - series: 'memberlist_view_unconfirmed{cluster="blue",node="a"}'
        values: '1+0x180'
      - series: 'memberlist_queue_age{cluster="blue",node="a",queue="news"}'
        values: '1+0x180'
      - series: 'memberlist_health_stall_sum{cluster="blue",node="a"}'
        values: '7+0x180'
    promql_expr_test:
      - expr: ALERTS
        eval_time: 3h
        exp_samples: []

  # All is well for two hours. Then everything goes wrong at node a.
  - interval: 1m
    input_series:
      - series: 'memberlist_suspicions_expired{cluster="blue",node="a"}'
        values: '3+0x120 4+1x60'
      - series: 'memberlist_health_score{cluster="blue",node="a"}'
        values: '0+0x120 3+0x60'
      - series: 'memberlist_suspicions_refuted{cluster="blue",node="a"}'
        values: '0+0x120 5+5x60'
      - series: 'memberlist_drops{cluster="blue",node="a",reason="label"}'
        values: '0+0x120 120+120x60'
      - series: 'memberlist_encryption_failures{cluster="blue",node="a",cause="wrong_key"}'
        values: '0+0x120 1+1x60'
      - series: 'memberlist_quic_handshakes_failed{cluster="blue",node="a"}'
        values: '0+0x120 1+1x60'
      - series: 'memberlist_tcp_handshakes_failed{cluster="blue",node="a"}'
        values: '0+0x120 1+1x60'
      - series: 'memberlist_members{cluster="blue",node="a",state="alive"}'
        values: '2+0x120 1+0x60'
      - series: 'memberlist_members{cluster="blue",node="b",state="alive"}'
        values: '2+0x180'
      - series: 'memberlist_view_disagreements{cluster="blue",node="a"}'
        values: '0+0x120 1+1x60'
      - series: 'memberlist_view_unconfirmed{cluster="blue",node="a"}'
        values: '1+0x120 60+60x60'
      - series: 'memberlist_queue_age{cluster="blue",node="a",queue="news"}'
        values: '1+0x120 60+60x60'
      - series: 'memberlist_health_stall_sum{cluster="blue",node="a"}'
        values: '7+0x120 8+1x60'
      - series: 'memberlist_tls_expiry{cluster="blue",node="a",of="certificate"}'
        values: '612600+0x180'
      - series: 'memberlist_tls_expiry{cluster="blue",node="b",of="certificate"}'
        values: '0+0x180'
      - series: 'memberlist_reload_failed{cluster="blue",node="a",of="keyring"}'
        values: '0+0x120 1+0x60'
      - series: 'memberlist_keyring_unsaved{cluster="blue",node="a"}'
        values: '0+0x120 1+0x60'
      - series: 'memberlist_key_primary{cluster="blue",node="a",key="0123456789abcdef"}'
        values: '1+0x180'
      - series: 'memberlist_keyring_primary_age{cluster="blue",node="a"}'
        values: '7768200+60x180'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2h
        exp_samples: []
      - expr: count by (alertname, node) (ALERTS{alertstate="firing"})
        eval_time: 2h25m
        exp_samples:
          - {labels: '{alertname="MemberlistMembersLost"}', value: 1}
          - {labels: '{alertname="MemberlistNodeDoubtsItself", node="a"}', value: 1}
          - {labels: '{alertname="MemberlistFalseSuspicions"}', value: 1}
          - {labels: '{alertname="MemberlistDrops", node="a"}', value: 1}
          - {labels: '{alertname="MemberlistEncryptionFailures", node="a"}', value: 1}
          - {labels: '{alertname="MemberlistQuicHandshakes", node="a"}', value: 1}
          - {labels: '{alertname="MemberlistTcpHandshakes", node="a"}', value: 1}
          - {labels: '{alertname="MemberlistMembersCountedDifferently"}', value: 1}
          - {labels: '{alertname="MemberlistViewsDisagree", node="a"}', value: 1}
          - {labels: '{alertname="MemberlistNoConvergence", node="a"}', value: 1}
          - {labels: '{alertname="MemberlistQueueAge", node="a"}', value: 1}
          - {labels: '{alertname="MemberlistStalls", node="a"}', value: 1}
          - {labels: '{alertname="MemberlistCertificateExpires", node="a"}', value: 1}
          - {labels: '{alertname="MemberlistReloadFailed", node="a"}', value: 1}
          - {labels: '{alertname="MemberlistKeyringUnsaved", node="a"}', value: 1}
          - {labels: '{alertname="MemberlistKeyIsOld"}', value: 1}
