{{- /*
The cluster's keys are in the Secret NAME-cluster-keys. Control creates it, and the chart must never render it: a tool
that applies or prunes the chart could then empty or delete it.

Control fills both objects here, and fills them again if they are emptied. The Secret is a second copy of the keys. It
can be the only copy at an upgrade, and would be pruned if the chart did not render it.
*/}}
{{- $kept := include "strata.kept" . | fromYaml }}
apiVersion: v1
kind: Secret
{{ include "strata.metadata" (merge (dict "suffix" "keys" "annotations" $kept) .) }}
type: Opaque
---
apiVersion: v1
kind: ConfigMap
{{ include "strata.metadata" (merge (dict "suffix" "trust" "annotations" $kept) .) }}
