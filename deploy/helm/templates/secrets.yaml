{{- /* As hooks, these belong to no revision. No upgrade or rollback changes them, and like the volumes they outlive
the release. */}}
{{- $name := .Release.Name }}
{{- $generates := and .Values.generateSecrets .Release.IsInstall }}
{{- if and $generates (not (lookup "v1" "Secret" .Release.Namespace (print $name "-auth"))) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-auth
  annotations: {helm.sh/hook: pre-install, helm.sh/hook-weight: "-1"}
data:
  cluster.secret: {{ randAlphaNum 48 | b64enc }}
  default.password: {{ randAlphaNum 32 | b64enc }}
  {{- range $user, $_ := .Values.users }}
  {{ $user }}.password: {{ randAlphaNum 32 | b64enc }}
  {{- end }}
{{- end }}
{{- if and $generates (not (lookup "v1" "Secret" .Release.Namespace (print $name "-tls"))) }}
{{- $service := print $name "." .Release.Namespace }}
{{- $hosts := list $name $service (print $service ".svc") (print $service ".svc." .Values.clusterDomain) }}
{{- $ca := genCA (print $name " CA") 3650 }}
{{- $certificate := genSignedCert $name nil (append $hosts (print "*." (include "pyredis.nodeDomain" .))) 3650 $ca }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-tls
  annotations: {helm.sh/hook: pre-install, helm.sh/hook-weight: "-1"}
data:
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
{{- end }}
