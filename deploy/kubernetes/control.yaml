# Three control replicas: control-1 to control-3, as deploy/config names them.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: control
  namespace: meridian
  labels: {app.kubernetes.io/name: meridian, app.kubernetes.io/component: control}
spec:
  replicas: 3
  ordinals: {start: 1}
  serviceName: control
  # They found the cluster together: none waits for the one before it.
  podManagementPolicy: Parallel
  # Each one has caught up before the next one leaves.
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: meridian, app.kubernetes.io/component: control}
  template:
    metadata:
      labels: {app.kubernetes.io/name: meridian, app.kubernetes.io/component: control}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 15
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      # A zone that fails takes one replica along, not the majority.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: meridian, app.kubernetes.io/component: control}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: meridian, app.kubernetes.io/component: control}
      containers:
        - name: control
          image: localhost/meridian
          args: [control]
          env:
            - {name: MERIDIAN_CONFIG, value: /etc/meridian/control.toml}
            - {name: NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: REGION, value: iad}
            # A pod that is gone never returns: purges wait for it no longer than this. An edge that was
            # cut off for longer starts empty.
            - {name: EDGE_EXPIRY, value: 5m}
            - {name: CONTROL_1, value: "control-1.control:8080"}
            - {name: CONTROL_2, value: "control-2.control:8080"}
            - {name: CONTROL_3, value: "control-3.control:8080"}
            - {name: RAFT_1, value: "control-1.control:7080"}
            - {name: RAFT_2, value: "control-2.control:7080"}
            - {name: RAFT_3, value: "control-3.control:7080"}
          ports:
            - {name: api, containerPort: 8080}
            - {name: raft, containerPort: 7080}
          livenessProbe: {httpGet: {path: /healthz, port: api}, periodSeconds: 10, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: api}, periodSeconds: 2}
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /run/secrets, readOnly: true}
      volumes:
        - name: secrets
          secret:
            secretName: meridian
            defaultMode: 0440
            items:
              - {key: token, path: token}
              - {key: edge-token, path: edge-token}
              - {key: replica-secret, path: replica-secret}
              - {key: read-token, path: read-token}
              - {key: ca.pem, path: ca.pem}
              - {key: control.pem, path: control.pem}
              - {key: control.key, path: control.key}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 2Gi}}
---
# Each replica by its name, also before it is ready: they need each other to get there.
apiVersion: v1
kind: Service
metadata:
  name: control
  namespace: meridian
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: meridian, app.kubernetes.io/component: control}
  ports:
    - {name: api, port: 8080, targetPort: api}
    - {name: raft, port: 7080, targetPort: raft}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: control
  namespace: meridian
spec:
  maxUnavailable: 1 # of three: a majority stays
  selector:
    matchLabels: {app.kubernetes.io/name: meridian, app.kubernetes.io/component: control}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: control
  namespace: meridian
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: meridian, app.kubernetes.io/component: control}
  policyTypes: [Ingress, Egress]
  ingress:
    - from: &replicas
        - podSelector:
            matchLabels: {app.kubernetes.io/name: meridian, app.kubernetes.io/component: control}
      ports: &both
        - {port: 8080}
        - {port: 7080}
    - from:
        - podSelector:
            matchExpressions:
              - {key: app.kubernetes.io/component, operator: In, values: [edge, front]}
      ports:
        - {port: 8080}
  egress:
    - to: *replicas
      ports: *both
