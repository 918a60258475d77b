{{- /* The alerts by name. They select the release's metrics by the labels that the ServiceMonitor gives them. */}}
{{- define "strata.alerts" -}}
{{- $name := include "strata.fullname" . -}}
{{- $own := printf "{namespace=%q, service=\"%s-api\"}" .Release.Namespace $name -}}
StrataControlDown:
  expr: absent(strata_spare_pods{{ $own }})
  for: 5m
  severity: critical
  summary: No control plane serves metrics, so suspended endpoints may not wake. Read the logs of the control pods.
StrataProcessDown:
  expr: strata_process_up{{ $own }} == 0
  for: 5m
  severity: warning
  summary: '{{ "{{ $labels.process }}" }} is down. Run "strata doctor".'
StrataNodeProblem:
  expr: strata_node_problem{{ $own }} == 1
  for: 5m
  severity: warning
  summary: A node has the problem "{{ "{{ $labels.problem }}" }}". Run "strata doctor".
StrataNotRedundant:
  expr: strata_cluster_redundant{{ $own }} == 0
  for: 15m
  severity: warning
  summary: The cluster may not survive the next failure. Run "strata cluster status".
StrataComputeHung:
  expr: increase(strata_compute_hangs_total{{ $own }}[10m]) > 0
  for: 0m
  severity: warning
  summary: Strata has restarted a Postgres that hung. Run "strata doctor".
StrataObjectStoreFailing:
  expr: strata_object_store_failing{{ $own }} == 1
  for: 5m
  severity: critical
  summary: Uploads to the object store are failing. Commits continue until a disk is full.
StrataObjectStoreBehind:
  expr: strata_object_store_delay_seconds{{ $own }} > strata_object_store_interval_seconds{{ $own }}
  for: 2m
  severity: critical
  summary: A recovery from the object store would lose more than the upload interval. Run "strata doctor".
StrataDrillFailing:
  expr: strata_drill_failing{{ $own }} == 1
  for: 15m
  severity: warning
  summary: The last recovery drill has failed, so a real recovery may fail too. Run "strata doctor".
StrataTimelineStopped:
  expr: strata_timelines_stopped{{ $own }} > 0
  for: 1m
  severity: critical
  summary: A pageserver cannot ingest the WAL of a branch. Read its log.
StrataWalLagHigh:
  expr: strata_wal_lag_max_bytes{{ $own }} > 2^28
  for: 15m
  severity: warning
  summary: A pageserver is more than 256 MB of WAL behind, which can slow commits.
StrataReplicaLagHigh:
  expr: strata_replica_lag_bytes{{ $own }} > 2^28
  for: 15m
  severity: warning
  summary: The read replica {{ "{{ $labels.endpoint }}" }} is more than 256 MB of WAL behind.
StrataMaskedRefreshStopped:
  expr: strata_masked_refresh_stopped{{ $own }} == 1
  for: 15m
  severity: warning
  summary: The last refresh of the masked branch {{ "{{ $labels.branch }}" }} has failed. Run "strata masks status".
StrataFollowRetainsWal:
  expr: strata_follow_retained_wal_bytes{{ $own }} > 5 * 2^30
  for: 10m
  severity: critical
  summary: A followed source keeps more than 5 GB of WAL for Strata, which can fill its disk. Run "strata follow status".
StrataFollowNearSlotLimit:
  expr: strata_follow_safe_wal_bytes{{ $own }} < strata_follow_retained_wal_bytes{{ $own }}
  for: 1m
  severity: warning
  summary: A slot has used more than half of its source's max_slot_wal_keep_size. Run "strata follow status".
StrataFollowInterrupted:
  expr: strata_follow_failing{{ $own }} == 1 or strata_follow_stopped{{ $own }} == 1 or strata_follow_leftover_slots{{ $own }} > 0
  for: 10m
  severity: warning
  summary: A branch cannot follow its source, or a slot is left in a source. Run "strata doctor".
StrataWritesAfterCutover:
  expr: strata_follow_late_writes{{ $own }} > 0
  for: 1m
  severity: critical
  summary: A source was written after the cutover. Run "strata follow late-writes".
StrataNoSparePods:
  expr: strata_spare_pods{{ $own }} == 0
  for: 5m
  severity: warning
  summary: No spare compute pod is left. Run "strata doctor", or raise compute.spares.
StrataOverloaded:
  expr: rate(strata_event_loop_delay_seconds_sum{{ $own }}[5m]) > 0.2 or increase(strata_queue_rejections_total{{ $own }}[10m]) > 0
  for: 5m
  severity: warning
  summary: The event loop of a process is delayed, or a queue is full. Give the process more CPU, or reduce the load.
StrataWakesRejected:
  expr: increase(strata_pod_wakes_rejected_total{{ $own }}[10m]) > 0 or increase(strata_wakes_rejected_total{{ $own }}[10m]) > 0
  for: 0m
  severity: critical
  summary: Wakes have failed for lack of a spare pod or of memory. Run "strata doctor".
{{- if .Values.backup.url }}
StrataBucketBackupFailing:
  expr: strata_backup_failing{{ $own }} == 1
  for: 15m
  severity: warning
  summary: The scheduled backup to the second bucket is failing. Run "strata doctor".
{{- end }}
{{- if .Values.backup.enabled }}
{{- $job := printf "{namespace=%q, cronjob=\"%s-backup\"}" .Release.Namespace $name }}
StrataBackupFailing:
  expr: >-
    kube_cronjob_status_last_schedule_time{{ $job }} unless on (namespace, cronjob)
    (kube_cronjob_status_last_successful_time{{ $job }} >= kube_cronjob_status_last_schedule_time{{ $job }})
    unless on (namespace, cronjob) kube_cronjob_status_active{{ $job }} > 0
  for: 1m
  severity: warning
  summary: The last scheduled backup has failed. Read the log of its pod.
{{- end }}
{{- end }}

{{- if .Values.prometheusRule.enabled }}
{{- $alerts := include "strata.alerts" . | fromYaml }}
{{- range .Values.prometheusRule.disabledAlerts }}
{{- if not (or (hasKey $alerts .) (has . (list "StrataBackupFailing" "StrataBucketBackupFailing"))) }}
{{- fail (printf "prometheusRule.disabledAlerts has the unknown alert %q: use one of %s" . (keys $alerts | sortAlpha | join ", ")) }}
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "strata.metadata" (merge (dict "suffix" "alerts" "labels" .Values.prometheusRule.labels) .) }}
spec:
  groups:
    - name: strata
      rules:
        {{- range $alert, $rule := $alerts }}
        {{- if not (has $alert $.Values.prometheusRule.disabledAlerts) }}
        - alert: {{ $alert }}
          expr: {{ quote $rule.expr }}
          for: {{ $rule.for }}
          labels: { severity: {{ $rule.severity }} }
          annotations: { summary: {{ quote $rule.summary }} }
        {{- end }}
        {{- end }}
{{- end }}
