# Alerts for Prometheus: add this file to `rule_files`. Each has a section in docs/operate/operations.md.
# The labels `cluster` and `namespace` (that of Kubernetes) tell clusters apart. Either may be missing.
groups:
  - name: ringleader
    rules:
      # Users notice these. Wake somebody.
      - alert: RingleaderKeysUnavailable
        expr: sum by (cluster, namespace) (viewleader_partitions{state=~"without_quorum|not_serving"}) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Some keys can't be read or written: {{ $value }} partitions are not served"
          runbook: docs/operate/operations.md#some-keys-cant-be-read-or-written
      - alert: RingleaderNoLeader
        # Every cluster of which there is any trace, unless it has a leader. The last line is for a Prometheus that knows none.
        expr: |
          group by (cluster, namespace) (
            up{job=~"(.*/)?(ringleader|(ringleader.)?(viewleader|storaged)(.[0-9]+)?)"}
            or last_over_time(build_info{program=~"viewleader|storaged"}[1h])
          ) unless on (cluster, namespace) viewleader_leads == 1
          or absent(last_over_time(build_info{program=~"viewleader|storaged"}[1h]))
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The viewleaders have no leader. If a storage node fails now, no other takes over
          runbook: docs/operate/operations.md#the-viewleaders-have-no-majority
      - alert: RingleaderRequestsFail
        expr: sum by (cluster, namespace) (rate(storaged_request_errors_total{reason=~"Unavailable|Overloaded|DiskFull|Damaged|Internal"}[5m])) > 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanize }} requests per second fail"
          runbook: docs/operate/operations.md#requests-fail-or-are-slow
      - alert: RingleaderTaskFails
        expr: max by (cluster, namespace, kind, name) (viewleader_task_trouble{severity="failure"}) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.name }} doesn't work; dhtctl status says why"
          runbook: docs/operate/operations.md#a-namespace-or-a-restore-is-in-trouble

      # Nobody notices these yet. Look at them today.
      - alert: RingleaderNodeSick
        expr: max by (cluster, namespace, node) (viewleader_sick_node) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} is alive, but can't confirm writes; dhtctl status says why"
          runbook: docs/operate/operations.md#a-server-is-sick
      - alert: RingleaderServerInTrouble
        expr: server_troubles{severity!="notice"} > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} knows that something is wrong with it; dhtctl status says what"
          runbook: docs/operate/operations.md#a-server-is-sick
      - alert: RingleaderNamespaceNeedsCare
        expr: max by (cluster, namespace, name) (viewleader_task_trouble{kind="namespace", severity!="failure"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The namespace {{ $labels.name }} is nearly full, or a front doesn't serve it; dhtctl status says which"
          runbook: docs/operate/operations.md#a-namespace-or-a-restore-is-in-trouble
      - alert: RingleaderBackupBehind
        expr: max by (cluster, namespace, name) (viewleader_task_trouble{kind="backup", severity="warning"}) > 0
        for: 4m
        labels: { severity: warning }
        annotations:
          summary: "The backup {{ $labels.name }} has been behind or in trouble for minutes; dhtctl status says why"
          runbook: docs/operate/operations.md#a-namespace-or-a-restore-is-in-trouble
      - alert: RingleaderTenantAtItsLimit
        expr: sum by (cluster, namespace, etcd_namespace) (rate(front_limited_calls_total[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Limits delay or refuse {{ $value | humanize }} calls per second of {{ $labels.etcd_namespace }}"
          runbook: docs/operate/tenants.md#limits
      - alert: RingleaderTenantSlow
        expr: histogram_quantile(0.99, sum by (cluster, namespace, etcd_namespace, le) (rate(front_call_duration_seconds_bucket[5m]))) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Calls of {{ $labels.etcd_namespace }} take {{ $value | humanizeDuration }}"
          runbook: docs/operate/operations.md#requests-fail-or-are-slow
      - alert: RingleaderCredentialsExpire
        expr: min by (cluster, namespace, etcd_namespace) (front_credentials_expiry_timestamp_seconds) - time() < 30 * 86400
        labels: { severity: warning }
        annotations:
          summary: "Credentials of {{ $labels.etcd_namespace }} expire within 30 days; issue new ones, and revoke these"
          runbook: docs/operate/tenants.md#credentials
      - alert: RingleaderLogLinesDropped
        expr: increase(log_lines_dropped_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Nobody reads the log of {{ $labels.instance }}, so it drops lines"
          runbook: docs/operate/operations.md#the-log-is-not-read
      - alert: RingleaderNodeDead
        expr: sum by (cluster, namespace) (viewleader_nodes{state="dead"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} storage nodes are dead"
          runbook: docs/operate/operations.md#a-storage-node-is-dead
      - alert: RingleaderServerDown
        # A server is known by the name of its job, or by what it has answered before.
        expr: |
          up{job=~"(.*/)?(ringleader|(ringleader.)?(viewleader|storaged)(.[0-9]+)?)"} == 0
          or (up == 0 and on (job, instance) last_over_time(build_info{program=~"viewleader|storaged"}[1d]))
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} doesn't answer"
          runbook: docs/operate/operations.md#a-storage-node-is-dead
      - alert: RingleaderNextFailureHurts
        expr: sum by (cluster, namespace) (viewleader_tolerated_node_failures) < 1 and sum by (cluster, namespace) (viewleader_leads) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: If another storage node fails, some keys can't be read or written
          runbook: docs/operate/operations.md#a-storage-node-is-dead
      - alert: RingleaderNoZoneMayFail
        expr: >-
          sum by (cluster, namespace) (viewleader_zones_suffice) == 1
          and sum by (cluster, namespace) (viewleader_may_fail{what="zone"}) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The nodes are in enough zones, but the cluster would not survive the loss of one
          runbook: docs/operate/large-clusters.md#what-may-fail
      - alert: RingleaderViewleaderMissing
        expr: min by (cluster, namespace) (viewleader_reachable_members - viewleader_members) < 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A viewleader is missing
          runbook: docs/operate/operations.md#the-viewleaders-have-no-majority
      - alert: RingleaderNetworkCut
        expr: storaged_detours > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reaches {{ $value }} servers only through others"
          runbook: docs/operate/operations.md#some-servers-cant-reach-each-other
      - alert: RingleaderDiskNearlyFull
        expr: storaged_disk_free_bytes < 2 * storaged_disk_reserve_bytes
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B left"
          runbook: docs/operate/operations.md#a-disk-is-full
      - alert: RingleaderDiskDamaged
        expr: storaged_damaged > 0 or time() - storaged_damage_found_timestamp_seconds < 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found damaged data on its disk"
          runbook: docs/operate/operations.md#bits-rot-on-a-disk
      - alert: RingleaderDiskSlow
        expr: histogram_quantile(0.99, sum by (cluster, namespace, instance, le) (rate(log_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Syncs on {{ $labels.instance }} take {{ $value | humanizeDuration }}"
          runbook: docs/operate/operations.md#requests-fail-or-are-slow
      - alert: RingleaderReplicaBehind
        expr: storaged_replication_lag_seconds > 3600
        labels: { severity: warning }
        annotations:
          summary: "A replica of a partition on {{ $labels.instance }} has lacked changes for {{ $value | humanizeDuration }}"
          runbook: docs/operate/operations.md#a-storage-node-is-dead
      - alert: RingleaderCertificateExpires
        expr: certificate_expiry_timestamp_seconds - time() < 2 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} is not being renewed. It expires in {{ $value | humanizeDuration }}"
          runbook: docs/operate/operations.md#a-certificate-has-expired
      - alert: RingleaderAuthorityExpires
        expr: min by (cluster, namespace) (viewleader_authority_expiry_timestamp_seconds) - time() < 60 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The cluster's authority expires in {{ $value | humanizeDuration }}: dhtctl cert rotate"
          runbook: docs/operate/operations.md#a-certificate-has-expired
