{{- $name := include "strata.fullname" . }}
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" }}
{{- with merge (dict "component" "test" "annotations" $hook) . }}
apiVersion: v1
kind: Pod
{{ include "strata.metadata" . }}
spec:
  restartPolicy: Never
  {{- include "strata.podDefaults" . | nindent 2 }}
  nodeSelector: {{ toJson .Values.control.nodeSelector }}
  tolerations: {{ toJson .Values.control.tolerations }}
  containers:
    - name: strata
      image: {{ include "strata.image" . | quote }}
      {{- include "strata.containerDefaults" . | nindent 6 }}
      resources:
        requests: { cpu: 50m, memory: 128Mi }
      command:
        - sh
        - -ec
        - |
          deadline=$(($(date +%s) + 120))
          until strata projects list --output json > /tmp/projects; do
            [ "$(date +%s)" -lt $deadline ]
            sleep 2
          done
          first=$(grep -m 1 '^    "id":' /tmp/projects | cut -d '"' -f 4)
          export STRATA_PROJECT="${STRATA_PROJECT:-$first}"
          branch=helm-test-$(date +%s)
          strata branches create $branch --expires-in 1h > /dev/null
          trap 'strata branches delete $branch --yes --now' EXIT
          strata psql $branch -- -c 'SELECT version()'
      env:
        - { name: HOME, value: /tmp }
        - { name: STRATA_PROJECT, value: {{ quote .Values.test.project }} }
        - { name: STRATA_API_URL, value: "https://{{ include "strata.apiHost" . }}:{{ int .Values.api.service.port }}" }
        - { name: STRATA_API_KEY, valueFrom: { secretKeyRef: { name: {{ $name }}-keys, key: api-key } } }
        - { name: NODE_EXTRA_CA_CERTS, value: /etc/strata/ca/ca.crt }
      volumeMounts: [{ name: tmp, mountPath: /tmp }, { name: ca, mountPath: /etc/strata/ca }]
  volumes:
    - { name: tmp, emptyDir: {} }
    - name: ca
      {{- with .Values.tls.existingSecret }}
      secret: { secretName: {{ quote . }}, optional: true, items: [{ key: ca.crt, path: ca.crt }] }
      {{- else }}
      configMap: { name: {{ $name }}-trust }
      {{- end }}
{{- end }}
