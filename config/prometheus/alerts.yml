# Prometheus alert rules for gateways that are scraped by a job named nostr-gateway; see docs/reference/monitoring.md.
# After a change: promtool test rules alerts.test.yml
groups:
  - name: nostr-gateway
    rules:
      - alert: NostrGatewayDown
        expr: up{job="nostr-gateway"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus."
          description: Check that it runs, and that Prometheus names it by IP address or as localhost.

      - alert: NostrGatewayUnhealthy
        expr: nostr_gateway_healthy{job="nostr-gateway"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot store events or serve its topics."
          description: /health and `nostr-gateway status` give the reason.

      - alert: NostrGatewaySeriousProblem
        expr: nostr_gateway_problems{job="nostr-gateway", severity="serious"} > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has the problem {{ $labels.code }}."
          description: Events are lost, stuck or refused; `nostr-gateway status` says what helps.

      - alert: NostrGatewayProblem
        expr: nostr_gateway_problems{job="nostr-gateway", severity="warning"} > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has the problem {{ $labels.code }}."
          description: "`nostr-gateway status` says what helps."

      - alert: NostrGatewayStoreFailing
        expr: increase(nostr_gateway_store_failures_total{job="nostr-gateway"}[10m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} could not write to its database."
          description: The disk is full or failing; the log gives the reason.

      - alert: NostrGatewayRestarting
        expr: changes(nostr_gateway_started_seconds{job="nostr-gateway"}[30m]) >= 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} restarted {{ $value }} times in 30 minutes."
          description: Read the log before each start, and check whether the system ran out of memory.

      - alert: NostrGatewayDiskLow
        expr: nostr_gateway_disk_free_bytes{job="nostr-gateway"} < 1e9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize }}B of disk space left."
          description: Free some space or set limits; `nostr-gateway retention --dry-run` shows their effect.

      # A large disk that loses a few gigabytes in a burst is no reason for an alert.
      - alert: NostrGatewayDiskFilling
        expr: |
          predict_linear(nostr_gateway_disk_free_bytes{job="nostr-gateway"}[6h], 24 * 3600) < 0
          and nostr_gateway_disk_free_bytes / nostr_gateway_disk_size_bytes < 0.4
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "At this rate, the disk of {{ $labels.instance }} is full within a day."
          description: Free some space or set limits; `nostr-gateway retention --dry-run` shows their effect.

      # The time of the last event survives a restart; without one, the start counts. It leaves out direct
      # messages, private topics and ephemeral events, so the counter is asked too.
      - alert: NostrGatewayNoEvents
        expr: |
          time() - (
            max without (origin) (nostr_gateway_last_event_timestamp_seconds{job="nostr-gateway"} > 0)
            or nostr_gateway_started_seconds{job="nostr-gateway"}
          ) > 600
          unless sum without (origin, outcome, reason) (
            increase(nostr_gateway_events_total{outcome=~"stored|passed"}[10m])
          ) > 0
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} has received no new event for ten minutes."
          description: On a gateway that is usually busy, check `nostr-gateway status`.

      - alert: NostrGatewayTopicFailed
        expr: nostr_gateway_topic_state{job="nostr-gateway", state="failed"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot join the topic {{ $labels.topic }}."
          description: "`nostr-gateway topic show` gives the reason."

      # After a start, members usually confirm the roster within seconds.
      - alert: NostrGatewayTopicPaused
        expr: nostr_gateway_topic_paused{job="nostr-gateway"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has paused sending in the private topic {{ $labels.topic }}."
          description: "`nostr-gateway topic members` gives the reason; `topic confirm` goes on with the members shown."

      # A topic without other members is not a problem.
      - alert: NostrGatewayNeighborsLost
        expr: |
          nostr_gateway_neighbors{job="nostr-gateway"} == 0
          and max_over_time(nostr_gateway_neighbors[1d]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has lost all neighbors in the topic {{ $labels.topic }}."
          description: They are offline, or the network is blocked; run `nostr-gateway doctor`.

      - alert: NostrGatewayTopicSlow
        expr: |
          histogram_quantile(0.5, rate(nostr_gateway_topic_delay_seconds_bucket{job="nostr-gateway", path="live"}[15m])) > 10
          and increase(nostr_gateway_topic_delay_seconds_count[15m]) >= 20
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "Most events of the topic {{ $labels.topic }} reach {{ $labels.instance }} more than ten seconds late."
          description: Delivery is slow, or a clock is wrong; `nostr-gateway doctor` checks this machine's.

      - alert: NostrGatewayPeersStopped
        expr: nostr_gateway_disk_low{job="nostr-gateway"} == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses the events of peers, because its disk is nearly full."
          description: Free some space; the gateway then continues by itself.

      # One neighbor alone is stopped at about two thirds of the burst.
      - alert: NostrGatewayOverBudget
        expr: nostr_gateway_budget_burst_used_bytes{job="nostr-gateway"} / nostr_gateway_budget_burst_bytes > 0.6
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "Peers deliver more events of strangers than the budget of {{ $labels.instance }} allows."
          description: "`nostr-gateway peers` shows which. Ban that peer, or raise budget.strangers_bytes."

      # The other budgets are full in normal operation.
      - alert: NostrGatewayBudgetFull
        expr: nostr_gateway_budget_bytes{job="nostr-gateway", pool=~"known|messages"} / nostr_gateway_budget_max_bytes > 0.85
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The budget {{ $labels.pool }} of {{ $labels.instance }} is {{ $value | humanizePercentage }} full."
          description: Events are removed from 95 % on. Raise budget.known_bytes or budget.messages_bytes.

      - alert: NostrGatewayStreamDisconnected
        expr: nostr_gateway_upstream_connected{job="nostr-gateway"} == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The stream {{ $labels.stream }} of {{ $labels.instance }} is not connected to any relay."
          description: Unless you have paused it, `nostr-gateway upstream show` gives the reason.

      - alert: NostrGatewayStreamLagging
        expr: nostr_gateway_upstream_lag_seconds{job="nostr-gateway"} > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Events of {{ $labels.instance }} wait more than ten minutes for the stream {{ $labels.stream }}."
          description: "`nostr-gateway upstream show` says which relay does not take them."

      - alert: NostrGatewaySearchLagging
        expr: nostr_gateway_search_lag_seconds{job="nostr-gateway"} > 300
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "Searches at {{ $labels.instance }} miss the events of more than five minutes."
          description: This is normal after a large import, and while the index is rebuilt.

      - alert: NostrGatewayPluginDown
        expr: nostr_gateway_plugin_state{job="nostr-gateway", state=~"broken|quarantined"} == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The plugin {{ $labels.plugin }} of {{ $labels.instance }} is {{ $labels.state }}."
          description: Events in its scope are rejected or pass unchecked; see `nostr-gateway plugin show`.

      - alert: NostrGatewayPluginFailing
        expr: increase(nostr_gateway_plugin_traps_total{job="nostr-gateway"}[10m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Calls of the plugin {{ $labels.plugin }} of {{ $labels.instance }} keep failing."
          description: The log gives the reason.

      - alert: NostrGatewayPluginUpdateRefused
        expr: increase(nostr_gateway_plugin_swaps_total{job="nostr-gateway", result="refused"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} could not load the new version of the plugin {{ $labels.plugin }}."
          description: The previous version runs until the next start; see `nostr-gateway plugin show`.
