{{- $labels := include "pyredis.nodeLabels" . }}
{{- $hasZones := eq .Values.failureDomain "zone" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ include "pyredis.podCount" . }}
  # No node becomes ready without the others. Updates still go one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9121"}
    spec:
      {{- include "pyredis.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 120
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {{ $labels }}}
        {{- if $hasZones }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {{ $labels }}}
        {{- end }}
        {{- if ne .Values.failureDomain "none" }}
        # No host or zone gets half of the voters. With fewer than minDomains domains, maxSkew is a plain limit for each.
        # A required even spread would instead keep a pod from returning to its volume after a host is added or lost.
        - topologyKey: {{ ternary "topology.kubernetes.io/zone" "kubernetes.io/hostname" $hasZones }}
          maxSkew: {{ include "pyredis.maxPodsPerDomain" . }}
          minDomains: 1000000
          whenUnsatisfiable: DoNotSchedule
          labelSelector: {matchLabels: {{ $labels }}}
        {{- end }}
      containers:
        - name: node
          {{- include "pyredis.container" . | nindent 10 }}
          # A host's name can be longer than that of a zone.
          command:
            - sh
            - -ec
            - |
              zone=$(printf %.63s "${ZONE:?the pod has no zone label. That needs Kubernetes 1.35}")
              exec /opt/pyredis/start-node.sh 6379 --metrics-port=9121 --availability-zone="$zone" "$@"
            - node
          args:
            - --cluster-announce-ip=$(POD_IP)
            - --cluster-announce-hostname=$(POD_NAME).{{ include "pyredis.nodeDomain" . }}
            {{- range .Values.nodeArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: ZONE
              valueFrom:
                fieldRef:
                  fieldPath: {{ ternary "metadata.labels['topology.kubernetes.io/zone']" "spec.nodeName" $hasZones }}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: metrics, containerPort: 9121}
          startupProbe:
            httpGet: {port: metrics, path: /livez}
            timeoutSeconds: 5
            periodSeconds: 1
            failureThreshold: 300
          readinessProbe:
            httpGet: {port: metrics, path: /readyz}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {port: metrics, path: /livez}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: files, mountPath: /etc/pyredis, readOnly: true}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
