# Six nodes as a StatefulSet; pods keep their name, their volume and so their nodes.conf, and announce the
# address that they have now. The image is built from deploy/Dockerfile and must be where the cluster finds it: in its
# registry, or loaded by `kind load docker-image` or `minikube image load`. Then the secret, and this file with the job
# that joins the nodes:
#   docker build -f deploy/Dockerfile -t pyredis-cluster:local .
#   kubectl create secret generic pyredis-secret --from-literal=cluster-secret=$(openssl rand -hex 32)
#   kubectl apply -f deploy/kubernetes/pyredis-cluster.yaml
#   kubectl wait --for=condition=complete job/pyredis-create --timeout=300s
#   kubectl exec pyredis-0 -- pyredis-cluster status 127.0.0.1:6379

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
# Headless: a DNS name for each pod, also before it is ready, for the nodes must find each other to become so.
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
# The bus is for the nodes alone. Where the network plugin knows no policies, the secret still keeps others out.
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
          # The limit is for the data and, while a snapshot is written, for the pages that change meanwhile.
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
  # It finishes what an earlier try left half made, and leaves a whole cluster as it is.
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
