# Six nodes as a StatefulSet. Each pod keeps its name and its volume, including nodes.conf, and announces its current
# address. Build the image from deploy/Dockerfile, then push it to a registry or load it with `kind load docker-image`
# or `minikube image load`. Create the secret and apply this file, which includes a job that joins the nodes:
#   docker build -f deploy/Dockerfile -t pyredis-cluster:local .
#   kubectl create secret generic pyredis-secret --from-literal=cluster-secret=$(openssl rand -hex 32)
#   kubectl apply -f deploy/kubernetes/pyredis-cluster.yaml
#   kubectl wait --for=condition=complete job/pyredis-create --timeout=300s
#   kubectl exec pyredis-0 -- pyredis-cluster status 127.0.0.1:6379
# This file is checked statically, and has never run under Kubernetes.

apiVersion: v1
kind: ConfigMap
metadata:
  name: pyredis-config
  labels: {app: pyredis}
data:
  redis.conf: |
    port 6379
    dir /data
    cluster-enabled yes
    cluster-config-file nodes.conf
    cluster-secret-file /etc/pyredis-secret/cluster-secret
    protected-mode no
    save 3600 1 300 100 60 10000
    shutdown-on-sigterm failover
---
# A headless service gives each pod a DNS name even before it is ready, since nodes need each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: pyredis
  labels: {app: pyredis}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: pyredis}
  ports:
    - {name: redis, port: 6379, protocol: TCP}
    - {name: bus, port: 16379, protocol: TCP}
    - {name: bus-udp, port: 16379, protocol: UDP}
---
# Only nodes may reach the cluster bus. If the network plugin ignores policies, the secret still protects the bus.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: pyredis
spec:
  podSelector:
    matchLabels: {app: pyredis}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: 6379, protocol: TCP}
    - from:
        - podSelector:
            matchLabels: {app: pyredis}
      ports:
        - {port: 16379, protocol: TCP}
        - {port: 16379, protocol: UDP}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pyredis
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: pyredis}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pyredis
  labels: {app: pyredis}
spec:
  serviceName: pyredis
  replicas: 6
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: pyredis}
  template:
    metadata:
      labels: {app: pyredis}
    spec:
      terminationGracePeriodSeconds: 120
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: pyredis}
      containers:
        - name: node
          image: pyredis-cluster:local
          args:
            - /etc/pyredis/redis.conf
            - --cluster-announce-ip
            - $(POD_IP)
            - --cluster-announce-hostname
            - $(POD_NAME).pyredis.$(POD_NAMESPACE).svc.cluster.local
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
          ports:
            - {name: redis, containerPort: 6379, protocol: TCP}
            - {name: bus, containerPort: 16379, protocol: TCP}
            - {name: bus-udp, containerPort: 16379, protocol: UDP}
          startupProbe:
            tcpSocket: {port: redis}
            periodSeconds: 1
            failureThreshold: 300
          # A rollout or a drain stops the next pod only when this one has loaded its data and is in sync.
          readinessProbe:
            exec: {command: [python, /opt/pyredis/healthcheck.py, ready, "6379"]}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            exec: {command: [python, /opt/pyredis/healthcheck.py, alive, "6379"]}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # The memory limit must cover the data plus the pages that are copied on write during a snapshot.
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/pyredis, readOnly: true}
            - {name: secret, mountPath: /etc/pyredis-secret, readOnly: true}
      volumes:
        - name: config
          configMap: {name: pyredis-config}
        - name: secret
          secret: {secretName: pyredis-secret, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 2Gi
---
apiVersion: batch/v1
kind: Job
metadata:
  name: pyredis-create
  labels: {app: pyredis-create}
spec:
  # Retries are safe: `create` completes a partly created cluster and leaves a complete one unchanged.
  backoffLimit: 5
  template:
    metadata:
      labels: {app: pyredis-create}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: create
          image: pyredis-cluster:local
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          command:
            - pyredis-cluster
            - create
            - --replicas=1
            - --wait=240
            - pyredis-0.pyredis:6379
            - pyredis-1.pyredis:6379
            - pyredis-2.pyredis:6379
            - pyredis-3.pyredis:6379
            - pyredis-4.pyredis:6379
            - pyredis-5.pyredis:6379
