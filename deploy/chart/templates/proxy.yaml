{{- define "strata.proxy.env" -}}
- { name: STRATA_DRAIN_TIMEOUT, value: "{{ int .Values.proxy.drainSeconds }}" }
{{- end }}

{{- $grace := add .Values.proxy.drainSeconds 15 }}
{{- with merge (dict "component" "proxy" "replicas" .Values.proxy.replicas "ports" (list 55432 55434) "graceSeconds" $grace) . }}
{{ include "strata.deployment" . }}
---
{{ include "strata.disruptionBudget" . }}
---
apiVersion: v1
kind: Service
{{ include "strata.metadata" (merge (dict "annotations" .Values.proxy.service.annotations) .) }}
spec:
  {{- include "strata.exposure" .Values.proxy.service | nindent 2 }}
  selector:
    {{- include "strata.selector" . | nindent 4 }}
    # Control clears this label while a proxy misses heartbeats, long before Kubernetes detects a lost node.
    strata/serving: "true"
  ports: [{ name: postgres, port: {{ int .Values.proxy.service.port }}, targetPort: 55432 }]
{{- end }}
