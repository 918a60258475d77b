{{- /* Control fills both objects. They must have no "data" here, or an upgrade or rollback would overwrite it. */}}
{{- $kept := dict "helm.sh/resource-policy" "keep" }}
apiVersion: v1
kind: Secret
{{ include "strata.metadata" (merge (dict "suffix" "keys" "annotations" $kept) .) }}
type: Opaque
---
apiVersion: v1
kind: ConfigMap
{{ include "strata.metadata" (merge (dict "suffix" "trust" "annotations" $kept) .) }}
