{{- define "strata.pageserver.env" -}}
- { name: STRATA_CACHE_SIZE, value: {{ quote .Values.pageserver.cacheSize }} }
{{- end }}

{{- /* A stopping pageserver moves its projects away for up to 60 seconds, and then uploads what is left. */}}
{{- with merge (dict "component" "pageserver" "replicas" .Values.pageserver.replicas "ports" (list 55420 55421) "graceSeconds" 90) . }}
{{ include "strata.deployment" . }}
---
{{ include "strata.disruptionBudget" . }}
{{- end }}
