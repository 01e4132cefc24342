{{- $name := .Release.Name }}
{{- $pods := include "pyredis.podCount" . | int }}
# The file is a hook, so that it changes before the drain.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-file
  annotations: {helm.sh/hook: "pre-install,pre-upgrade,pre-rollback", helm.sh/hook-weight: "-1"}
data:
  cluster.toml: |
    name = "{{ $name }}.{{ .Release.Namespace }}"
    shards = {{ .Values.shards }}
    replicas = {{ .Values.replicas }}
    {{- with .Values.durability }}
    durability = {{ quote . }}
    {{- end }}
    nodes = [
      {{- range until $pods }}
      "{{ $name }}-{{ . }}.{{ include "pyredis.nodeDomain" $ }}:6379",
      {{- end }}
    ]

    [settings]
    {{- range $key, $value := .Values.settings }}
    {{ quote $key }} = {{ toRawJson $value }}
    {{- end }}
    {{- range $user, $rules := merge (dict "default" "~* &* +@all") (default dict .Values.users) }}

    [users.{{ $user }}]
    password = { file = "{{ $user }}.password" }
    rules = {{ toRawJson $rules }}
    {{- end }}
---
# This changes together with the StatefulSet. A rollback renders nothing, so its hook reads the size when it runs.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-size
data:
  pods: {{ quote $pods }}
---
# Empties the pods that are about to go. Any other change passes, since it may be the repair of a cluster that is down.
# An image or a Secret that is missing also stops Helm here, before any node has it.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-drain
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      {{- include "pyredis.applyPod" . | nindent 6 }}
          args:
            - |
              if [ "${CURRENT_PODS:={{ $pods }}}" -gt {{ $pods }} ]; then
                {{ include "pyredis.apply" . }} --yes --wait 600
              elif [ "$CURRENT_PODS" -lt {{ $pods }} ]; then
                # This only stores the new size, so that the watcher adds the new pods, which are not ready until then.
                ({{ include "pyredis.apply" . }} --yes --wait 5) || true
              fi
          env:
            - name: CURRENT_PODS
              valueFrom: {configMapKeyRef: {name: {{ $name }}-size, key: pods, optional: true}}
{{- if and .Values.create .Release.IsInstall }}
{{- /* `lookup` finds nothing under Argo CD or `helm template`, which have no rollback hooks either. */}}
{{- $installation := and (lookup "v1" "ConfigMap" .Release.Namespace "") uuidv4 }}
{{- if $installation }}
---
# A rollback to revision 1 starts the job below again, and this hook makes that job do nothing.
# The hook outlives the release, so it names the installation that it applies to.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-rollback
  annotations: {helm.sh/hook: pre-rollback}
data:
  installation: {{ quote $installation }}
{{- end }}
---
# Only an installation forms a cluster. An upgrade or a rollback that finds only empty volumes fails.
# This is no hook, because `helm --wait` and Argo CD would first wait for ready pods, which need a cluster.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-create
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      {{- include "pyredis.applyPod" . | nindent 6 }}
          args:
            - |
              {{- if $installation }}
              if [ "$ROLLED_BACK" = {{ $installation }} ]; then echo "A rollback forms no cluster."; exit; fi
              {{- end }}
              {{ include "pyredis.apply" . }} --create --yes --wait 600
          env:
            - name: ROLLED_BACK
              valueFrom: {configMapKeyRef: {name: {{ $name }}-rollback, key: installation, optional: true}}
{{- end }}
---
# Stores the file as the desired state. Helm waits until the cluster matches it, and fails if it is rejected.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-apply
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # During an installation, it fails until the cluster has been formed.
  backoffLimit: {{ ternary 6 0 .Release.IsInstall }}
  template:
    spec:
      restartPolicy: Never
      {{- include "pyredis.applyPod" . | nindent 6 }}
          args:
            - {{ include "pyredis.apply" . }} --yes --wait 600
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-watch
spec:
  selector:
    matchLabels: &labels {app.kubernetes.io/name: pyredis-watch, app.kubernetes.io/instance: {{ quote $name }}}
  template:
    metadata:
      labels: *labels
    spec:
      {{- include "pyredis.applyPod" . | nindent 6 }}
          args:
            - {{ include "pyredis.apply" . }} --watch
