# Tests of alerts.yml: promtool test rules alerts.test.yml
# The instance "bad" has the problem. The others are healthy, or have something that only looks like it.
rule_files: [alerts.yml]

tests:
  - name: process and store
    interval: 1m
    input_series:
      - { series: 'up{job="nostr-gateway", instance="bad"}', values: "1 0x30" }
      - { series: 'up{job="nostr-gateway", instance="brief"}', values: "1x8 0 0 1x20" }
      - { series: 'up{job="other", instance="other"}', values: "0x30" }
      - { series: 'nostr_gateway_healthy{job="nostr-gateway", instance="bad"}', values: "1 0x30" }
      - { series: 'nostr_gateway_healthy{job="nostr-gateway", instance="good"}', values: "1x30" }
      - { series: 'nostr_gateway_store_failures_total{job="nostr-gateway", instance="bad"}', values: "0x5 1x25" }
      - { series: 'nostr_gateway_store_failures_total{job="nostr-gateway", instance="restarted"}', values: "7x5 0x25" }
      - { series: 'nostr_gateway_started_seconds{job="nostr-gateway", instance="bad"}', values: "0 60 120 180x27" }
      - { series: 'nostr_gateway_started_seconds{job="nostr-gateway", instance="once"}', values: "0 60x29" }
      - { series: 'nostr_gateway_search_lag_seconds{job="nostr-gateway", instance="bad"}', values: "400x30" }
      - { series: 'nostr_gateway_search_lag_seconds{job="nostr-gateway", instance="good"}', values: "1x30" }
    promql_expr_test:
      - eval_time: 10m
        expr: &firing count by (alertname, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="NostrGatewayDown", instance="bad"}', value: 1 }
          - { labels: '{alertname="NostrGatewayUnhealthy", instance="bad"}', value: 1 }
          - { labels: '{alertname="NostrGatewayStoreFailing", instance="bad"}', value: 1 }
          - { labels: '{alertname="NostrGatewayRestarting", instance="bad"}', value: 1 }
      - eval_time: 20m
        expr: count by (alertname, instance) (ALERTS{alertstate="firing", alertname=~".*(Store|Search).*"})
        exp_samples:
          - { labels: '{alertname="NostrGatewaySearchLagging", instance="bad"}', value: 1 }

  - name: disk
    interval: 5m
    input_series:
      - { series: 'nostr_gateway_disk_free_bytes{job="nostr-gateway", instance="low"}', values: "500000000x24" }
      - { series: 'nostr_gateway_disk_free_bytes{job="nostr-gateway", instance="bad"}', values: "30000000000-200000000x24" }
      - { series: 'nostr_gateway_disk_size_bytes{job="nostr-gateway", instance="bad"}', values: "100000000000x24" }
      - { series: 'nostr_gateway_disk_free_bytes{job="nostr-gateway", instance="slow"}', values: "30000000000-1000000x24" }
      - { series: 'nostr_gateway_disk_size_bytes{job="nostr-gateway", instance="slow"}', values: "100000000000x24" }
      - { series: 'nostr_gateway_disk_free_bytes{job="nostr-gateway", instance="roomy"}', values: "90000000000-500000000x24" }
      - { series: 'nostr_gateway_disk_size_bytes{job="nostr-gateway", instance="roomy"}', values: "100000000000x24" }
    promql_expr_test:
      - eval_time: 2h
        expr: *firing
        exp_samples:
          - { labels: '{alertname="NostrGatewayDiskLow", instance="low"}', value: 1 }
          - { labels: '{alertname="NostrGatewayDiskFilling", instance="bad"}', value: 1 }
    alert_rule_test:
      - eval_time: 10m
        alertname: NostrGatewayDiskLow
        exp_alerts:
          - exp_labels: { job: nostr-gateway, instance: low, severity: warning }
            exp_annotations:
              summary: low has 500MB of disk space left.
              description: Free some space or set limits; `nostr-gateway retention --dry-run` shows their effect.

  - name: silence
    interval: 1m
    input_series:
      # Its last event came after one minute, and it restarted after eight.
      - { series: 'nostr_gateway_started_seconds{job="nostr-gateway", instance="bad"}', values: "0x7 480x22" }
      - { series: 'nostr_gateway_last_event_timestamp_seconds{job="nostr-gateway", instance="bad", origin="gossip"}', values: "0 60x29" }
      - { series: 'nostr_gateway_events_total{job="nostr-gateway", instance="bad", origin="gossip", outcome="stored"}', values: "0 1x6 0x22" }
      - { series: 'nostr_gateway_events_total{job="nostr-gateway", instance="bad", origin="gossip", outcome="duplicate"}', values: "0+5x30" }
      - { series: 'nostr_gateway_started_seconds{job="nostr-gateway", instance="new"}', values: "_x8 480x22" }
      - { series: 'nostr_gateway_last_event_timestamp_seconds{job="nostr-gateway", instance="new", origin="gossip"}', values: "_x8 0x22" }
      - { series: 'nostr_gateway_started_seconds{job="nostr-gateway", instance="busy"}', values: "0x30" }
      - { series: 'nostr_gateway_last_event_timestamp_seconds{job="nostr-gateway", instance="busy", origin="client"}', values: "1x30" }
      - { series: 'nostr_gateway_last_event_timestamp_seconds{job="nostr-gateway", instance="busy", origin="gossip"}', values: "0+60x30" }
      # It has only private topics.
      - { series: 'nostr_gateway_started_seconds{job="nostr-gateway", instance="private"}', values: "0x30" }
      - { series: 'nostr_gateway_events_total{job="nostr-gateway", instance="private", origin="gossip", outcome="stored"}', values: "0+1x30" }
    promql_expr_test:
      - { eval_time: 11m, expr: *firing, exp_samples: [] }
      - eval_time: 12m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="NostrGatewayNoEvents", instance="bad"}', value: 1 }
      - eval_time: 19m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="NostrGatewayNoEvents", instance="bad"}', value: 1 }
          - { labels: '{alertname="NostrGatewayNoEvents", instance="new"}', value: 1 }

  - name: topics
    interval: 1m
    input_series:
      - { series: 'nostr_gateway_topic_state{job="nostr-gateway", instance="bad", topic="a", state="failed"}', values: "1x30" }
      - { series: 'nostr_gateway_topic_state{job="nostr-gateway", instance="good", topic="a", state="failed"}', values: "0x30" }
      - { series: 'nostr_gateway_topic_state{job="nostr-gateway", instance="good", topic="a", state="alone"}', values: "1x30" }
      - { series: 'nostr_gateway_topic_paused{job="nostr-gateway", instance="bad", topic="a"}', values: "1x30" }
      - { series: 'nostr_gateway_topic_paused{job="nostr-gateway", instance="brief", topic="a"}', values: "0x22 1x3 0x3" }
      - { series: 'nostr_gateway_neighbors{job="nostr-gateway", instance="bad", topic="a"}', values: "2 0x30" }
      - { series: 'nostr_gateway_neighbors{job="nostr-gateway", instance="good", topic="a"}', values: "0x30" }
      - { series: 'nostr_gateway_topic_delay_seconds_bucket{job="nostr-gateway", instance="bad", path="live", le="10.0"}', values: "0+1x30" }
      - { series: 'nostr_gateway_topic_delay_seconds_bucket{job="nostr-gateway", instance="bad", path="live", le="30.0"}', values: "0+9x30" }
      - { series: 'nostr_gateway_topic_delay_seconds_bucket{job="nostr-gateway", instance="bad", path="live", le="+Inf"}', values: "0+9x30" }
      - { series: 'nostr_gateway_topic_delay_seconds_count{job="nostr-gateway", instance="bad", path="live"}', values: "0+9x30" }
      - { series: 'nostr_gateway_topic_delay_seconds_bucket{job="nostr-gateway", instance="few", path="live", le="30.0"}', values: "0+1x30" }
      - { series: 'nostr_gateway_topic_delay_seconds_bucket{job="nostr-gateway", instance="few", path="live", le="+Inf"}', values: "0+1x30" }
      - { series: 'nostr_gateway_topic_delay_seconds_count{job="nostr-gateway", instance="few", path="live"}', values: "0+1x30" }
      - { series: 'nostr_gateway_topic_delay_seconds_bucket{job="nostr-gateway", instance="good", path="live", le="1.0"}', values: "0+9x30" }
      - { series: 'nostr_gateway_topic_delay_seconds_bucket{job="nostr-gateway", instance="good", path="live", le="+Inf"}', values: "0+9x30" }
      - { series: 'nostr_gateway_topic_delay_seconds_count{job="nostr-gateway", instance="good", path="live"}', values: "0+9x30" }
    promql_expr_test:
      - { eval_time: 4m, expr: *firing, exp_samples: [] }
      - eval_time: 25m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="NostrGatewayTopicFailed", instance="bad"}', value: 1 }
          - { labels: '{alertname="NostrGatewayTopicPaused", instance="bad"}', value: 1 }
          - { labels: '{alertname="NostrGatewayNeighborsLost", instance="bad"}', value: 1 }
          - { labels: '{alertname="NostrGatewayTopicSlow", instance="bad"}', value: 1 }

  - name: budgets
    interval: 1m
    input_series:
      - { series: 'nostr_gateway_disk_low{job="nostr-gateway", instance="bad"}', values: "1x30" }
      - { series: 'nostr_gateway_disk_low{job="nostr-gateway", instance="good"}', values: "0x30" }
      - { series: 'nostr_gateway_budget_burst_used_bytes{job="nostr-gateway", instance="bad", pool="strangers"}', values: "170x30" }
      - { series: 'nostr_gateway_budget_burst_bytes{job="nostr-gateway", instance="bad", pool="strangers"}', values: "250x30" }
      - { series: 'nostr_gateway_budget_burst_used_bytes{job="nostr-gateway", instance="good", pool="strangers"}', values: "20x30" }
      - { series: 'nostr_gateway_budget_burst_bytes{job="nostr-gateway", instance="good", pool="strangers"}', values: "250x30" }
      - { series: 'nostr_gateway_budget_bytes{job="nostr-gateway", instance="bad", pool="known"}', values: "900x30" }
      - { series: 'nostr_gateway_budget_max_bytes{job="nostr-gateway", instance="bad", pool="known"}', values: "1000x30" }
      - { series: 'nostr_gateway_budget_bytes{job="nostr-gateway", instance="good", pool="strangers"}', values: "900x30" }
      - { series: 'nostr_gateway_budget_max_bytes{job="nostr-gateway", instance="good", pool="strangers"}', values: "1000x30" }
      - { series: 'nostr_gateway_budget_bytes{job="nostr-gateway", instance="lifted", pool="known"}', values: "900x30" }
    promql_expr_test:
      - eval_time: 20m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="NostrGatewayPeersStopped", instance="bad"}', value: 1 }
          - { labels: '{alertname="NostrGatewayOverBudget", instance="bad"}', value: 1 }
          - { labels: '{alertname="NostrGatewayBudgetFull", instance="bad"}', value: 1 }

  - name: streams and plugins
    interval: 1m
    input_series:
      - { series: 'nostr_gateway_upstream_connected{job="nostr-gateway", instance="bad", stream="a"}', values: "0x30" }
      - { series: 'nostr_gateway_upstream_connected{job="nostr-gateway", instance="brief", stream="a"}', values: "1x15 0x15" }
      - { series: 'nostr_gateway_upstream_lag_seconds{job="nostr-gateway", instance="bad", stream="a"}', values: "0+60x30" }
      - { series: 'nostr_gateway_upstream_lag_seconds{job="nostr-gateway", instance="good", stream="a"}', values: "5x30" }
      - { series: 'nostr_gateway_plugin_state{job="nostr-gateway", instance="bad", plugin="a", state="broken"}', values: "1x30" }
      - { series: 'nostr_gateway_plugin_state{job="nostr-gateway", instance="bad", plugin="b", state="quarantined"}', values: "1x30" }
      - { series: 'nostr_gateway_plugin_state{job="nostr-gateway", instance="good", plugin="a", state="disabled"}', values: "1x30" }
      - { series: 'nostr_gateway_plugin_traps_total{job="nostr-gateway", instance="bad", plugin="a"}', values: "0+1x30" }
      - { series: 'nostr_gateway_plugin_traps_total{job="nostr-gateway", instance="once", plugin="a"}', values: "0x15 1x15" }
      - { series: 'nostr_gateway_plugin_swaps_total{job="nostr-gateway", instance="bad", plugin="a", result="refused"}', values: "0 1x30" }
      - { series: 'nostr_gateway_plugin_swaps_total{job="nostr-gateway", instance="good", plugin="a", result="taken"}', values: "0 1x30" }
    promql_expr_test:
      - eval_time: 20m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="NostrGatewayStreamDisconnected", instance="bad"}', value: 1 }
          - { labels: '{alertname="NostrGatewayStreamLagging", instance="bad"}', value: 1 }
          - { labels: '{alertname="NostrGatewayPluginDown", instance="bad"}', value: 2 }
          - { labels: '{alertname="NostrGatewayPluginFailing", instance="bad"}', value: 1 }
          - { labels: '{alertname="NostrGatewayPluginUpdateRefused", instance="bad"}', value: 1 }

  - name: the list of problems
    interval: 1m
    input_series:
      - { series: 'nostr_gateway_problems{job="nostr-gateway", instance="bad", code="stream_refused", severity="serious"}', values: "1x30" }
      - { series: 'nostr_gateway_problems{job="nostr-gateway", instance="bad", code="job_failing", severity="warning"}', values: "2x30" }
      - { series: 'nostr_gateway_problems{job="nostr-gateway", instance="brief", code="stream_away", severity="serious"}', values: "0x17 1x12" }
      - { series: 'nostr_gateway_problems{job="nostr-gateway", instance="good", code="offline", severity="serious"}', values: "0x30" }
    promql_expr_test:
      - eval_time: 20m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="NostrGatewaySeriousProblem", instance="bad"}', value: 1 }
          - { labels: '{alertname="NostrGatewayProblem", instance="bad"}', value: 1 }
