{{/*
Names and labels. A helper takes the root context, to which the caller can add "component" and, for a safekeeper,
"group".
*/}}

{{- define "strata.fullname" -}}
{{- $release := .Release.Name -}}
{{ .Values.fullnameOverride | default (contains "strata" $release | ternary $release (print $release "-strata")) }}
{{- end }}

{{- define "strata.name" -}}
{{ include "strata.fullname" . }}-{{ .component }}{{ with .group }}-{{ . }}{{ end }}
{{- end }}

{{- define "strata.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "strata.apiHost" -}}
{{ .Values.api.host | default (printf "%s-api.%s.svc" (include "strata.fullname" .) .Release.Namespace) }}
{{- end }}

{{- define "strata.proxyHost" -}}
{{- $service := printf "%s-proxy.%s.svc" (include "strata.fullname" .) .Release.Namespace -}}
{{ coalesce .Values.domain .Values.proxy.host $service }}
{{- end }}

{{/* The labels by which a workload selects its pods. They cannot change in an upgrade. */}}
{{- define "strata.selector" -}}
app.kubernetes.io/name: strata
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- with .component }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- if has .component (list "control" "proxy" "compute" "pageserver" "safekeeper") }}
strata/cluster: {{ include "strata.fullname" . }}
{{- end }}
{{- with .group }}
strata/group: {{ . | quote }}
{{- end }}
{{- if .spare }}
strata/state: spare
{{- end }}
{{- end }}

{{/* An object's metadata. "suffix" replaces the component in its name. The caller can append labels. */}}
{{- define "strata.metadata" -}}
metadata:
  name: {{ if .suffix }}{{ include "strata.fullname" . }}-{{ .suffix }}{{ else }}{{ include "strata.name" . }}{{ end }}
  namespace: {{ .Release.Namespace | quote }}
  {{- with .annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
  labels:
    {{- include "strata.selector" . | nindent 4 }}
    app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
    app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}
