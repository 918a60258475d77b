{{- /* Rejects combinations of values that the schema cannot explain. Renders nothing. */}}
{{- $name := include "strata.fullname" . }}
{{- $namespace := .Release.Namespace }}
{{- with .Values }}

{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,36}[a-z0-9])?$" $name) }}
{{- fail (printf "cannot name objects after %q: set fullnameOverride to at most 38 lowercase letters, digits and hyphens, starting with a letter" $name) }}
{{- end }}

{{- if .trial.enabled }}
{{- if or .objectStore.url .objectStore.existingSecret .metadata.existingSecret }}
{{- fail "trial.enabled brings its own object store and metadata database: unset it, or unset objectStore and metadata" }}
{{- end }}
{{- else if lookup "v1" "Secret" $namespace (print $name "-trial-metadata") }}
{{- fail (printf "the namespace %s holds the data of a trial: set trial.enabled=true to use it, or install into another namespace" $namespace) }}
{{- else if not .objectStore.url }}
{{- fail "objectStore.url is not set: set it to s3://BUCKET/PREFIX, or try Strata with --set trial.enabled=true" }}
{{- else if not .metadata.existingSecret }}
{{- fail "metadata.existingSecret is not set: run \"kubectl create secret generic strata-metadata --from-literal=url=postgres://...\" and set it to that name" }}
{{- end }}

{{- /* The volume outlives the StatefulSet, so this also checks a reinstall. A group that never got volumes can be removed. */}}
{{- $next := printf "data-%s-safekeeper-%d-0" $name (add1 .safekeeper.groups) }}
{{- if eq (lookup "v1" "PersistentVolumeClaim" $namespace $next | dig "status" "phase" "") "Bound" }}
{{- fail (printf "cannot remove the group of safekeepers that has the volume %s: set safekeeper.groups to its previous value" $next) }}
{{- end }}

{{- if eq (toJson .compute.resources.requests | replace "\"" "") (toJson .compute.resources.limits | replace "\"" "") }}
{{- fail "compute.resources has requests that equal its limits, which prevents resizing: lower a request" }}
{{- end }}

{{- if and .domain .proxy.host }}
{{- fail "domain and proxy.host both name the host in connection strings: unset one of them" }}
{{- end }}

{{- if and .serviceMonitor.enabled (not .serviceMonitor.existingSecret) }}
{{- fail "serviceMonitor.existingSecret is not set: run \"strata api-keys create prometheus --metrics\", store the key in a Secret as \"api-key\", and set it to that name" }}
{{- end }}

{{- end }}
