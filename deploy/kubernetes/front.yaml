# The front door: http://cdn.example, which has to lead to the Service, sends each client to its region.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: front
  namespace: meridian
  labels: &front {app.kubernetes.io/name: meridian, app.kubernetes.io/component: front}
spec:
  replicas: 2
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  # The load balancer has found the new one before an old one leaves.
  minReadySeconds: 20
  selector: {matchLabels: *front}
  template:
    metadata: {labels: *front}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: *front}
      containers:
        - name: front
          image: localhost/meridian
          args: [front]
          env:
            - {name: MERIDIAN_CONFIG, value: /etc/meridian/front.toml}
            - {name: NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: DEFAULT_FROM, value: fra}
            - {name: CONTROL_1, value: "control-1.control:8080"}
            - {name: CONTROL_2, value: "control-2.control:8080"}
            - {name: CONTROL_3, value: "control-3.control:8080"}
          ports:
            - {name: http, containerPort: 8080}
            - {name: admin, containerPort: 9080}
          livenessProbe: {httpGet: {path: /healthz, port: admin}, periodSeconds: 10, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: admin}, periodSeconds: 2}
          # Continues to answer until clients are sent elsewhere: the load balancer asks each node in turn
          # whether it has a front door.
          lifecycle: {preStop: {sleep: {seconds: 25}}}
          resources:
            requests: {cpu: 100m, memory: 64Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: secrets, mountPath: /run/secrets, readOnly: true}
      volumes:
        - name: secrets
          secret:
            secretName: meridian
            defaultMode: 0440
            items:
              - {key: admin-token, path: admin-token}
              - {key: read-token, path: read-token}
              - {key: ca.pem, path: ca.pem}
              - {key: front.pem, path: front.pem}
              - {key: front.key, path: front.key}
---
apiVersion: v1
kind: Service
metadata:
  name: front
  namespace: meridian
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local # it has to see where clients are
  selector: {app.kubernetes.io/name: meridian, app.kubernetes.io/component: front}
  ports:
    - {name: http, port: 80, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: front
  namespace: meridian
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: meridian, app.kubernetes.io/component: front}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: front
  namespace: meridian
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: meridian, app.kubernetes.io/component: front}
  policyTypes: [Ingress, Egress]
  ingress:
    - ports:
        - {port: 8080}
  egress:
    - to:
        - podSelector:
            matchLabels: {app.kubernetes.io/component: control}
      ports:
        - {port: 8080}
