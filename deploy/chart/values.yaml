# docs/reference/helm-values.md describes every value.
# Set trial.enabled for a trial. For production, set objectStore and metadata.

image:
  repository: strata
  tag: '' # The chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: []

objectStore:
  url: '' # s3://BUCKET/PREFIX?region=REGION
  existingSecret: '' # With AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; empty for workload identity
  serviceAccountAnnotations: {}

metadata:
  existingSecret: '' # With the key "url"

extraCa:
  existingConfigMap: '' # With the key "ca.crt"

# Not for production: one copy of the object store and of the metadata database.
trial:
  enabled: false
  storage: { size: 10Gi, className: '' }
  nodeSelector: {}
  tolerations: []
  metadata:
    resources:
      requests: { cpu: 50m, memory: 128Mi }
  objectStore:
    image: docker.io/chrislusf/seaweedfs:4.18
    resources:
      requests: { cpu: 50m, memory: 256Mi }

domain: ''
tls:
  existingSecret: '' # Of type kubernetes.io/tls; empty for generated certificates

suspendTimeoutSeconds: 300

api:
  host: ''
  service: { type: ClusterIP, port: 55480, annotations: {}, loadBalancerSourceRanges: [] }

control:
  replicas: 2
  resources:
    requests: { cpu: 100m, memory: 256Mi }
  nodeSelector: {}
  tolerations: []

proxy:
  replicas: 2
  host: ''
  drainSeconds: 60
  service: { type: ClusterIP, port: 5432, annotations: {}, loadBalancerSourceRanges: [] }
  resources:
    requests: { cpu: 100m, memory: 128Mi }
  nodeSelector: {}
  tolerations: []

compute:
  spares: 3
  lingerSeconds: 120
  cacheSize: 8GB
  walLimit: 16GB
  allowExtensions: []
  # For spare pods, and for endpoints without a size.
  resources:
    requests: { cpu: 50m, memory: 256Mi }
    limits: { cpu: 1, memory: 4Gi }
  nodeSelector: {}
  tolerations: []

pageserver:
  replicas: 2
  cacheSize: 8GB
  storage: { size: '', className: '' } # Without a size, the cache is on the node's disk
  resources:
    requests: { cpu: 100m, memory: 384Mi }
  nodeSelector: {}
  tolerations: []

safekeeper:
  groups: 1 # Of three pods each; can only grow
  storage: { size: 20Gi, className: '' }
  requireZones: false
  replaceAfterSeconds: 600
  resources:
    requests: { cpu: 100m, memory: 192Mi }
  nodeSelector: {}
  tolerations: []

networkPolicy:
  enabled: true
  proxyFrom: []
  apiFrom: []
  dns:
    - namespaceSelector:
        matchLabels: { kubernetes.io/metadata.name: kube-system }
      podSelector:
        matchLabels: { k8s-app: kube-dns }
  computePublicEgress: true
  computeEgress: []

serviceMonitor:
  enabled: false
  existingSecret: '' # With the key "api-key", from: strata api-keys create prometheus --metrics
  interval: 30s
  labels: {}
  tlsConfig: {}

test:
  project: ''

fullnameOverride: ''
clusterDomain: cluster.local
logLevel: info
nodeLossSeconds: 30
priorityClassName: ''
podAnnotations: {}
extraEnv: []
