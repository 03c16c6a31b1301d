# For `promtool test rules`: one Prometheus watches several clusters, and each gets its own alerts.
rule_files: [../../deploy/monitoring/alerts.yml]
tests:
  - name: a cluster is down beside a healthy one
    interval: 1m
    input_series:
      - { series: 'up{cluster="healthy",job="ringleader",instance="a"}', values: 1+0x20 }
      - { series: 'viewleader_leads{cluster="healthy",job="ringleader",instance="a"}', values: 1+0x20 }
      - { series: 'build_info{cluster="healthy",job="ringleader",instance="a",program="viewleader"}', values: 1+0x20 }
      - { series: 'up{cluster="dies",job="ringleader",instance="b"}', values: 1+0x4 0+0x15 }
      - { series: 'viewleader_leads{cluster="dies",job="ringleader",instance="b"}', values: 1+0x4 stale }
      - { series: 'build_info{cluster="dies",job="ringleader",instance="b",program="viewleader"}', values: 1+0x4 stale }
      - { series: 'up{cluster="never-seen",job="ringleader",instance="c"}', values: 0+0x20 }
      - { series: 'up{cluster="no-majority",job="ringleader",instance="d"}', values: 1+0x20 }
      - { series: 'viewleader_leads{cluster="no-majority",job="ringleader",instance="d"}', values: 0+0x20 }
      - { series: 'build_info{cluster="no-majority",job="ringleader",instance="d",program="viewleader"}', values: 1+0x20 }
      - { series: 'up{cluster="other",job="postgres",instance="e"}', values: 0+0x20 }
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RingleaderNoLeader",cluster="dies"}', value: 1 }
          - { labels: '{alertname="RingleaderNoLeader",cluster="never-seen"}', value: 1 }
          - { labels: '{alertname="RingleaderNoLeader",cluster="no-majority"}', value: 1 }
          - { labels: '{alertname="RingleaderServerDown",cluster="dies"}', value: 1 }
          - { labels: '{alertname="RingleaderServerDown",cluster="never-seen"}', value: 1 }

  - name: jobs are named after our services or anything else, and Kubernetes forgets pods
    interval: 1m
    input_series:
      - { series: 'up{namespace="healthy",job="viewleader",instance="a"}', values: 1+0x20 }
      - { series: 'viewleader_leads{namespace="healthy",job="viewleader",instance="a"}', values: 1+0x20 }
      - { series: 'build_info{namespace="healthy",job="viewleader",instance="a",program="viewleader"}', values: 1+0x20 }
      - { series: 'up{namespace="healthy",job="storaged",instance="b"}', values: 0+0x20 }
      - { series: 'up{namespace="healthy",job="viewleader-2",instance="c"}', values: 0+0x20 }
      - { series: 'up{namespace="healthy",job="pods",instance="d"}', values: 1+0x4 0+0x15 }
      - { series: 'viewleader_leads{namespace="healthy",job="pods",instance="d"}', values: 0+0x4 stale }
      - { series: 'build_info{namespace="healthy",job="pods",instance="d",program="viewleader"}', values: 1+0x4 stale }
      - { series: 'up{namespace="deleted",job="viewleader",instance="e"}', values: 1+0x4 stale }
      - { series: 'viewleader_leads{namespace="deleted",job="viewleader",instance="e"}', values: 1+0x4 stale }
      - { series: 'build_info{namespace="deleted",job="viewleader",instance="e",program="viewleader"}', values: 1+0x4 stale }
    promql_expr_test:
      - expr: count by (alertname, namespace, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RingleaderNoLeader",namespace="deleted"}', value: 1 }
          - { labels: '{alertname="RingleaderServerDown",namespace="healthy",job="storaged"}', value: 1 }
          - { labels: '{alertname="RingleaderServerDown",namespace="healthy",job="viewleader-2"}', value: 1 }
          - { labels: '{alertname="RingleaderServerDown",namespace="healthy",job="pods"}', value: 1 }

  - name: the figures of one cluster don't hide those of another
    interval: 1m
    input_series:
      - { series: 'build_info{program="viewleader",namespace="safe"}', values: 1+0x20 }
      - { series: 'viewleader_leads{namespace="safe"}', values: 1+0x20 }
      - { series: 'viewleader_leads{namespace="tight"}', values: 1+0x20 }
      - { series: 'viewleader_tolerated_node_failures{namespace="safe"}', values: 1+0x20 }
      - { series: 'viewleader_tolerated_node_failures{namespace="tight"}', values: 0+0x20 }
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="RingleaderNextFailureHurts",namespace="tight"}', value: 1 }

  - name: only a cluster with enough zones is expected to survive the loss of one
    interval: 1m
    input_series:
      - { series: 'build_info{program="viewleader",namespace="safe"}', values: 1+0x20 }
      - { series: 'viewleader_zones_suffice{namespace="safe"}', values: 1+0x20 }
      - { series: 'viewleader_zones_suffice{namespace="exposed"}', values: 1+0x20 }
      - { series: 'viewleader_zones_suffice{namespace="small"}', values: 0+0x20 }
      - { series: 'viewleader_may_fail{what="zone",namespace="safe"}', values: 1+0x20 }
      - { series: 'viewleader_may_fail{what="zone",namespace="exposed"}', values: 0+0x20 }
      - { series: 'viewleader_may_fail{what="zone",namespace="small"}', values: 0+0x20 }
    promql_expr_test:
      - expr: count by (namespace) (ALERTS{alertstate="firing",alertname="RingleaderNoZoneMayFail"})
        eval_time: 18m
        exp_samples:
          - { labels: '{namespace="exposed"}', value: 1 }

  - name: each tenant has its own alerts
    interval: 1m
    input_series:
      - { series: 'front_limited_calls_total{etcd_namespace="noisy",instance="a"}', values: 0+50x20 }
      - { series: 'front_limited_calls_total{etcd_namespace="noisy",instance="b"}', values: 0+50x20 }
      - { series: 'front_limited_calls_total{etcd_namespace="quiet",instance="a"}', values: 0+50x20 }
      - { series: 'front_credentials_expiry_timestamp_seconds{etcd_namespace="noisy"}', values: 9000000+0x20 }
      - { series: 'front_credentials_expiry_timestamp_seconds{etcd_namespace="quiet"}', values: 900000+0x20 }
    promql_expr_test:
      - expr: count by (alertname, etcd_namespace) (ALERTS{alertstate="firing",etcd_namespace!=""})
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="RingleaderTenantAtItsLimit",etcd_namespace="noisy"}', value: 1 }
          - { labels: '{alertname="RingleaderCredentialsExpire",etcd_namespace="quiet"}', value: 1 }

  - name: Prometheus scrapes no server
    interval: 1m
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="RingleaderNoLeader"}', value: 1 }

  - name: one backup stays behind, and another catches up
    interval: 1m
    input_series:
      - { series: 'viewleader_task_trouble{cluster="c",kind="backup",name="stays",severity="warning"}', values: 1+0x20 }
      - { series: 'viewleader_task_trouble{cluster="c",kind="backup",name="returns",severity="warning"}', values: 0+0x7 1 1 1 }
      - { series: 'viewleader_task_trouble{cluster="c",kind="backup",name="new",severity="notice"}', values: 1+0x20 }
    promql_expr_test:
      - expr: count by (name) (ALERTS{alertname="RingleaderBackupBehind",alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{name="stays"}', value: 1 }
