# Alerting rules for Flightmode. They need the job `flightmode`, and the label `cluster` on each
# target: `flightmode monitoring scrape` prints both.
# They don't cover the backups, which have no metrics. Keep Flightmode's own alerts on.
groups:
  - name: flightmode
    rules:
      - alert: FlightmodeCustomersHurt
        # A node that is cut off counts only if all are. The last line catches a crash loop, in
        # which each good scrape would start the minute anew.
        expr: >-
          (max by (cluster)
          (flightmode_customers_hurt and on (cluster, instance) flightmode_store_reachable == 1)
          or max by (cluster) (flightmode_customers_hurt)) == 1
          or min by (cluster) (avg_over_time(flightmode_customers_hurt[10m])) > 0.3
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Customers of {{ $labels.cluster }} get errors, have to wait, or can't save."
          command: "flightmode status"
      - alert: FlightmodeNoPrimary
        expr: sum by (cluster) (flightmode_primary) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.cluster }} that answers accepts writes."
          command: "flightmode explain clients-cant-write"
      - alert: FlightmodeClusterSilent
        expr: max by (cluster) (up{job="flightmode"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.cluster }} answers Prometheus."
          command: "flightmode status"
      - alert: FlightmodeNotScraped
        expr: absent(up{job="flightmode"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus has no job named flightmode, so these rules see nothing."
          command: "flightmode monitoring scrape"
      - alert: FlightmodeNodeSilent
        expr: >-
          up{job="flightmode"} == 0
          and on (cluster) max by (cluster) (up{job="flightmode"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus."
          command: "flightmode explain node-stays-away"
      - alert: FlightmodeAgentHangs
        # An agent that has never observed anything answers without metrics.
        expr: >-
          flightmode_loop_age_seconds > 30
          or (up{job="flightmode"} == 1 unless on (cluster, instance) flightmode_loop_age_seconds)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The agent of {{ $labels.instance }} no longer observes the cluster."
          command: "flightmode status"
      - alert: FlightmodeEtcdLost
        expr: max by (cluster) (flightmode_store_reachable) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.cluster }} reaches etcd, so no failover can happen."
          command: "flightmode explain etcd-lost-two-members"
      - alert: FlightmodeProblem
        expr: flightmode_problem == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} needs a person: {{ $labels.code }}."
          command: "flightmode explain {{ $labels.code }}"
      - alert: FlightmodeNotGreen
        # A renewal of the secrets (FM639) may take hours.
        expr: >-
          max by (cluster, code, node) (flightmode_lacking{code!="FM639"}
          or (flightmode_lacking and flightmode_lacking offset 4h)) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }} is not green: {{ $labels.code }}."
          command: "flightmode explain {{ $labels.code }}"
      - alert: FlightmodeSingleCopy
        expr: flightmode_sync == 0 and on (cluster, instance) flightmode_primary == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "No standby has every commit of {{ $labels.cluster }}. Unless commits wait for the witness, they are on one disk."
          command: "flightmode status"
      - alert: FlightmodeLeaderChanged
        expr: max by (cluster) (flightmode_term) > max by (cluster) (flightmode_term offset 10m)
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.cluster }} has begun a new term in the last ten minutes."
          command: "flightmode why"
      - alert: FlightmodeDiskLow
        expr: flightmode_disk_free_ratio < 0.1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Less than a tenth of the disk of {{ $labels.instance }} is free."
          command: "flightmode explain disk-filling-up"
      - alert: FlightmodeDiskFills
        expr: >-
          flightmode_disk_free_ratio < 0.4
          and predict_linear(flightmode_disk_free_ratio[6h], 86400) < 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day."
          command: "flightmode explain disk-filling-up"
      - alert: FlightmodeCertificateEnds
        expr: flightmode_certificate_ends_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate on {{ $labels.instance }} ends within 14 days."
          command: "flightmode certs renew"
      - alert: FlightmodeSiteCertificateEnds
        expr: >-
          max by (cluster) (flightmode_entry_certificate_ends_timestamp_seconds) - time() < 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The website's certificate ends within 7 days."
          command: "flightmode entry"
      - alert: FlightmodeNoEntryServes
        expr: >-
          max by (cluster) (flightmode_entry_serving) == 0
          unless max by (cluster) (flightmode_entry_maintenance) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No web entry of {{ $labels.cluster }} serves."
          command: "flightmode entry"
      - alert: FlightmodeProxyWithoutPrimary
        expr: flightmode_proxy_has_primary == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The proxy {{ $labels.instance }} knows no primary."
          command: "flightmode explain clients-cant-write"
      - alert: FlightmodeProxyGaveUp
        expr: increase(flightmode_proxy_holds_expired_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Clients of the proxy {{ $labels.instance }} waited too long for a primary."
          command: "flightmode why"
