{{/* The objects that several roles have. The context is that of "strata.pod". */}}

{{/* Takes "replicas". */}}
{{- define "strata.deployment" -}}
apiVersion: apps/v1
kind: Deployment
{{ include "strata.metadata" . }}
spec:
  replicas: {{ int .replicas }}
  {{- if has .component (list "control" "proxy") }}
  {{- /* Services and DNS learn of a ready pod with a delay. Until then, a rollout must keep the pod that it replaces. */}}
  minReadySeconds: 5
  {{- end }}
  strategy:
    rollingUpdate: { maxSurge: 25%, maxUnavailable: 0 }
  selector:
    matchLabels: {{- include "strata.selector" . | nindent 6 }}
  template: {{- include "strata.pod" . | nindent 4 }}
{{- end }}

{{- define "strata.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "strata.metadata" . }}
spec:
  maxUnavailable: 1
  {{- /* A safekeeper that is not ready can still be part of the quorum. */}}
  unhealthyPodEvictionPolicy: {{ if .group }}IfHealthyBudget{{ else }}AlwaysAllow{{ end }}
  selector:
    matchLabels: {{- include "strata.selector" . | nindent 6 }}
{{- end }}

{{/* The fields of a Service that clients use. Takes the values of that Service. */}}
{{- define "strata.exposure" -}}
type: {{ .type }}
{{- if eq .type "LoadBalancer" }}
{{- /* Keeps the clients' addresses, for IP allowlists and the audit log. */}}
externalTrafficPolicy: Local
{{- with .loadBalancerSourceRanges }}
loadBalancerSourceRanges: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The spec of a PersistentVolumeClaim. Takes "size" and "className". */}}
{{- define "strata.claim" -}}
accessModes: [ReadWriteOnce]
resources:
  requests: { storage: {{ quote .size }} }
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* The volume "data" of a StatefulSet, which outlives the release. Takes "size" and "className". */}}
{{- define "strata.retainedVolume" -}}
persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: { name: data }
    spec: {{- include "strata.claim" . | nindent 6 }}
{{- end }}
