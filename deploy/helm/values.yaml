# Manual: meridian help reference/helm-chart

# The image of deploy/build-image, in your registry.
image: localhost/meridian
imagePullSecrets: []

# The Secret of `deploy/prepare --kubernetes`. With `join`, it only has the key join-token.
secret: meridian

# Joins a cluster that began with `meridian init`, instead of creating one. The release then has only the edges of the
# one region in `regions`, each with a volume. Sites, certificates, replicas and the console are those of the cluster.
join:
  # The URL that `meridian invite edge` prints.
  url: ""
  # Where the rest of the cluster reaches the node ports. Default: the IP address of each edge's node.
  address: ""
  # Edge N has the node ports nodePorts + N and nodePorts + 10 + N, for N from 1 to 9.
  nodePorts: 30050

# The site "default". Set `url` or `builtin`, or use only `sites`.
origin:
  # Your application, such as http://web.shop.svc:8000.
  url: ""
  # The domains of the site. If empty, it serves all hosts that no other site has.
  hosts: []
  # wordpress, drupal, django, nextjs or spa.
  preset: ""
  # Sends the client's Host header to `url`. Turn it off for a bucket or a hosting platform.
  preserveHost: true
  # Runs Meridian's origin server, for `meridian publish`, with the settings below.
  builtin: false
  region: iad
  storage: 10Gi
  storageClass: ""
  resources:
    requests: {cpu: 250m, memory: 128Mi}
    limits: {memory: 512Mi}
  podAnnotations: {}
  env: []
  priorityClassName: ""
  nodeSelector: {}
  affinity: {}
  topologySpreadConstraints: []
  tolerations: []

# Site files by name: --set-file sites.blog=blog.toml. Changes apply without a restart.
sites: {}

# Clients of unknown location go to the first region. Each region may have:
#   replicas       the number of edges, also 0 or auto. Default: edge.replicas
#   nodeSelector   default: {topology.kubernetes.io/region: NAME}, or with `join` {}, which allows any node
#   storageClass   default: edge.storageClass
#   service        {type, annotations}: a Service for this region alone, for GeoDNS or a global load balancer
#   url            where clients reach that Service; only for front.mode: redirect
regions:
  - name: iad
  - name: fra
  - name: nrt

tls:
  # Secrets of type kubernetes.io/tls. With any, port 443 serves HTTPS.
  secrets: []
  # Then redirects HTTP requests for the site "default". Site files have their own key, `https`.
  redirect: true

# In edge, front and control, `config` is TOML that is merged into the chart's file, key by key.
# `volumes` and `volumeMounts` supply the files that it or a site refers to, and `env` its ${VARIABLES}.
#
# In every role, the values from `podAnnotations` to `tolerations` are as in a pod. `topologySpreadConstraints` replaces
# the default, which prefers different zones and nodes. An entry needs only `topologyKey`: the defaults are maxSkew 1,
# ScheduleAnyway and a selector for the role's pods.
edge:
  # In each region. auto leaves the number to an autoscaler or `kubectl scale`.
  replicas: 2
  # Keep the memory limit 512Mi above it, for bodies in flight and compression.
  memoryCache: 256MiB
  # With more, a pod without `storage` exceeds the 10Gi of ephemeral-storage that GKE Autopilot allows.
  diskCacheGiB: 8
  # The edges of a region act as one cache: they fetch from each other's pods.
  regionCache: true
  # A persistent volume for each edge, such as 15Gi, so that a rollout keeps the cache. At least diskCacheGiB + 3.
  # If empty, the cache is on the node, and the pod requests diskCacheGiB + 2 of ephemeral-storage.
  storage: ""
  storageClass: ""
  # Where the origins of `meridian site put` may be. The sites above are not restricted. With `join`, the default stands
  # for the networks of the cluster.
  originNetworks: [public]
  resources:
    requests: {cpu: 500m, memory: 512Mi}
    limits: {memory: 768Mi}
  config: ""
  volumes: []
  volumeMounts: []
  podAnnotations: {}
  env: []
  priorityClassName: ""
  affinity: {}
  topologySpreadConstraints: []
  tolerations: []

front:
  # proxy: browsers stay on one address. redirect: a 307 to the `url` of the nearest region.
  mode: proxy
  # Or auto.
  replicas: 2
  service: {type: LoadBalancer, annotations: {}}
  # A volume for the list of edges, with which a pod starts while the replicas are down. If empty, the list lasts only
  # as long as its pod, but a rollout starts each new pod first, which suits `replicas: 1`.
  storage: 1Gi
  # Default: control.storageClass.
  storageClass: ""
  resources:
    requests: {cpu: 100m, memory: 64Mi}
    limits: {memory: 256Mi}
  config: ""
  volumes: []
  volumeMounts: []
  podAnnotations: {}
  env: []
  priorityClassName: ""
  nodeSelector: {}
  affinity: {}
  topologySpreadConstraints: []
  tolerations: []

# Three replicas.
control:
  # Timeouts for nodes on different continents. With false, failover is about four times as fast, and each idle edge
  # sends eight times as many requests.
  wideArea: true
  region: iad
  storage: 2Gi
  storageClass: ""
  resources:
    requests: {cpu: 250m, memory: 256Mi}
    limits: {memory: 512Mi}
  config: ""
  volumes: []
  volumeMounts: []
  podAnnotations: {}
  env: []
  priorityClassName: ""
  nodeSelector: {}
  affinity: {}
  topologySpreadConstraints: []
  tolerations: []

console:
  enabled: true
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 256Mi}
  podAnnotations: {}
  env: []
  priorityClassName: ""
  nodeSelector: {}
  affinity: {}
  topologySpreadConstraints: []
  tolerations: []

# An Ingress for the Service `front`, whose type can then be ClusterIP.
ingress:
  enabled: false
  className: ""
  annotations: {}
  # Default: origin.hosts. List the hosts of `sites` too.
  hosts: []
  # As in an Ingress: [{hosts: [shop.example], secretName: shop-tls}].
  tls: []
  # Required: the networks that the controller connects from. Front doors trust their X-Forwarded-* headers.
  trustedProxies: []

# For the Prometheus Operator. `labels` are those that your Prometheus selects, such as {release: prometheus}.
serviceMonitor:
  enabled: false
  labels: {}
  interval: 15s
# The alerts of deploy/monitoring/alerts.yml.
prometheusRule:
  enabled: false
  labels: {}

networkPolicy:
  enabled: true
  # Egress rules from edges to your origins. The chart adds the rule for origin.url if its host
  # is SERVICE.NAMESPACE.svc or an IPv4 address.
  origins: []
  # Egress rules for all pods. Add a node-local DNS cache or a trace collector here.
  egress:
    - to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}}]
      ports: [{protocol: UDP, port: 53}, {protocol: TCP, port: 53}]
  # The peers that may connect to the ports with metrics.
  prometheus:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
