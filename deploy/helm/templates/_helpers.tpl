{{/* A failover needs three voters. Of four voters on three hosts, one host would have half. Spares fill the gap. */}}
{{- define "pyredis.podCount" -}}
{{- $count := max 3 (mul .Values.shards (add1 .Values.replicas)) -}}
{{ ternary 5 $count (eq $count 4) }}
{{- end }}

{{- define "pyredis.maxPodsPerDomain" -}}
{{- $minority := div (sub (include "pyredis.podCount" .) 1) 2 -}}
{{- $limit := default $minority .Values.maxPodsPerDomain | int64 -}}
{{- if gt $limit $minority -}}
{{ fail (printf "maxPodsPerDomain=%d lets one %s have half of the pods. Use at most %d." $limit .Values.failureDomain $minority) }}
{{- end -}}
{{ $limit }}
{{- end }}

{{- define "pyredis.nodeDomain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "pyredis.nodeLabels" -}}
{app.kubernetes.io/name: pyredis-node, app.kubernetes.io/instance: {{ quote .Release.Name }}}
{{- end }}

{{- define "pyredis.apply" -}}
exec pyredis-cluster apply /etc/pyredis/cluster.toml --tls --cacert /etc/pyredis/ca.crt
{{- end }}

{{/* What all pods have in common. */}}
{{- define "pyredis.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
# As process 1, the shell and Python would ignore a SIGTERM while they start.
shareProcessNamespace: true
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  fsGroup: 10001
  seccompProfile: {type: RuntimeDefault}
volumes:
  - name: files
    projected:
      defaultMode: 0440
      sources:
        - configMap: {name: {{ .Release.Name }}-file}
        - secret: {name: {{ .Release.Name }}-auth}
        - secret: {name: {{ .Release.Name }}-tls}
{{- end }}

{{- define "pyredis.container" -}}
image: {{ required "Set `image` to one that you have built from deploy/Dockerfile" .Values.image | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* A pod for `apply`, which can be killed at any point. The caller adds the container's `args`. */}}
{{- define "pyredis.applyPod" -}}
{{ include "pyredis.pod" . }}
terminationGracePeriodSeconds: 1
containers:
  - name: apply
    {{- include "pyredis.container" . | nindent 4 }}
    resources:
      requests: {cpu: 100m, memory: 128Mi}
      limits: {memory: 512Mi}
    volumeMounts:
      - {name: files, mountPath: /etc/pyredis, readOnly: true}
    command: [sh, -ec]
{{- end }}
