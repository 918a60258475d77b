{{- define "strata.safekeeper.env" -}}
- { name: STRATA_SAFEKEEPER_GROUP, value: {{ quote .group }} }
{{- end }}

{{- range $index := until (int .Values.safekeeper.groups) }}
{{- with $group := merge (dict "component" "safekeeper" "group" (add1 $index) "ports" (list 55410) "graceSeconds" 30) $ }}
---
apiVersion: apps/v1
kind: StatefulSet
{{ include "strata.metadata" . }}
spec:
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "strata.selector" . | nindent 6 }}
  template: {{- include "strata.pod" . | nindent 4 }}
  {{- include "strata.retainedVolume" .Values.safekeeper.storage | nindent 2 }}
---
{{ include "strata.disruptionBudget" . }}
{{- range $ordinal := until 3 }}
---
# The address of one safekeeper, which stays the same when its pod is replaced.
apiVersion: v1
kind: Service
{{ include "strata.metadata" (merge (dict "suffix" (printf "safekeeper-%d-%d" $group.group $ordinal)) $group) }}
spec:
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ include "strata.name" $group }}-{{ $ordinal }}
  ports: [{ name: wal, port: 55410 }]
{{- end }}
{{- end }}
{{- end }}
