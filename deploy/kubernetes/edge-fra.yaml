# The edges of one region. Another region is this file with its code in the place of "fra":
#
#   sed 's/fra/nrt/g' deploy/kubernetes/edge-fra.yaml | kubectl apply --filename -
#
# They run on nodes that bear the label topology.kubernetes.io/region: fra, and clients find them at
# http://fra.cdn.example, which has to lead to the Service.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: edge-fra
  namespace: meridian
  labels: &edge
    app.kubernetes.io/name: meridian
    app.kubernetes.io/component: edge
    topology.kubernetes.io/region: fra
spec:
  replicas: 2
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  # The load balancer has found the new pod before an old one leaves.
  minReadySeconds: 20
  selector: {matchLabels: *edge}
  template:
    metadata: {labels: *edge}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 50
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      nodeSelector: {topology.kubernetes.io/region: fra}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: *edge}
      containers:
        - name: edge
          image: localhost/meridian
          args: [edge]
          env:
            - {name: MERIDIAN_CONFIG, value: /etc/meridian/edge.toml}
            - {name: NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: REGION, value: fra}
            - {name: URL, value: "http://fra.cdn.example"}
            - {name: ADMIN_URL, value: "http://$(POD_IP):9080"}
            - {name: ORIGIN, value: "origin:8080"}
            - {name: CONTROL_1, value: "control-1.control:8080"}
            - {name: CONTROL_2, value: "control-2.control:8080"}
            - {name: CONTROL_3, value: "control-3.control:8080"}
          ports:
            - {name: http, containerPort: 8080}
            - {name: admin, containerPort: 9080}
          livenessProbe: {httpGet: {path: /healthz, port: admin}, periodSeconds: 10, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: admin}, periodSeconds: 2}
          # Continues to answer until clients are sent elsewhere: the load balancer's health check of this
          # node has to fail first.
          lifecycle: {preStop: {sleep: {seconds: 25}}}
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 768Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /run/secrets, readOnly: true}
      volumes:
        - name: data
          emptyDir: {sizeLimit: 12Gi} # above DISK of deploy/config/edge.toml
        - name: secrets
          secret:
            secretName: meridian
            defaultMode: 0440
            items:
              - {key: edge-token, path: edge-token}
              - {key: admin-token, path: admin-token}
              - {key: read-token, path: read-token}
              - {key: ca.pem, path: ca.pem}
              - {key: edge.pem, path: edge.pem}
              - {key: edge.key, path: edge.key}
---
apiVersion: v1
kind: Service
metadata:
  name: edge-fra
  namespace: meridian
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local # keeps client addresses, for rate limits, networks and GeoIP
  selector:
    app.kubernetes.io/name: meridian
    app.kubernetes.io/component: edge
    topology.kubernetes.io/region: fra
  ports:
    - {name: http, port: 80, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: edge-fra
  namespace: meridian
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: meridian
      app.kubernetes.io/component: edge
      topology.kubernetes.io/region: fra
---
# Clients come in; out go questions to the control replicas and the origin.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: edge-fra
  namespace: meridian
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: meridian
      app.kubernetes.io/component: edge
      topology.kubernetes.io/region: fra
  policyTypes: [Ingress, Egress]
  ingress:
    - ports:
        - {port: 8080}
  egress:
    - to:
        - podSelector:
            matchExpressions:
              - {key: app.kubernetes.io/component, operator: In, values: [control, origin]}
      ports:
        - {port: 8080}
