# The nodes' own names, through which they find each other.
apiVersion: v1
kind: Service
metadata: { name: orders-nodes }
spec:
  clusterIP: None
  # Nodes must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector: { app: orders }
  ports:
    - { name: cluster, port: 7400 }
    - { name: admin, port: 9400 }
---
# The address for clients, which leads only to ready nodes.
apiVersion: v1
kind: Service
metadata: { name: orders }
spec:
  selector: { app: orders }
  ports:
    - { name: http, port: 80, targetPort: http }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: orders }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: orders }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: orders }
spec:
  replicas: 3
  serviceName: orders-nodes
  # No node is ready without a quorum, so pods must not wait for each other to start. Rolling updates
  # still replace one pod at a time. This field cannot be changed later.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: orders }
  template:
    metadata:
      labels: { app: orders }
    spec:
      terminationGracePeriodSeconds: 90
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: { app: orders }
      containers:
        - name: orders
          image: orders
          # Requests keep arriving for a moment after a pod begins to terminate.
          args: [serve, --listen, "0.0.0.0:8080", --no-cluster-routes, --shutdown-delay, 5s]
          env:
            - { name: DURACTOR_CONFIG, value: /etc/orders/config/orders.toml }
            - { name: DURACTOR_NET_ADVERTISE, value: "${HOSTNAME}.orders-nodes:7400" }
            - name: DURACTOR_DISCOVERY_SEEDS
              value: orders-0.orders-nodes:7400,orders-1.orders-nodes:7400,orders-2.orders-nodes:7400
            - name: DURACTOR_ADMIN_TOKEN
              valueFrom:
                secretKeyRef: { name: orders-admin, key: token }
          ports:
            - { name: cluster, containerPort: 7400 }
            - { name: http, containerPort: 8080 }
            - { name: admin, containerPort: 9400 }
          # /livez answers while the node is starting, so no startup probe is needed.
          livenessProbe:
            httpGet: { path: /livez, port: admin }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: admin }
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          # None of these uses `subPath`, with which Kubernetes would not update the files.
          volumeMounts:
            - { name: data, mountPath: /var/lib/orders }
            - { name: config, mountPath: /etc/orders/config, readOnly: true }
            - { name: tls-0, mountPath: /etc/orders/tls/orders-0, readOnly: true }
            - { name: tls-1, mountPath: /etc/orders/tls/orders-1, readOnly: true }
            - { name: tls-2, mountPath: /etc/orders/tls/orders-2, readOnly: true }
      volumes:
        - { name: config, configMap: { name: orders } }
        - { name: tls-0, secret: { secretName: orders-0-tls, defaultMode: 0440 } }
        - { name: tls-1, secret: { secretName: orders-1-tls, defaultMode: 0440 } }
        - { name: tls-2, secret: { secretName: orders-2-tls, defaultMode: 0440 } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
