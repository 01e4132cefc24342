{{- $labels := include "pyredis.nodeLabels" . }}
# Clients start here, and reach only nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  selector: {{ $labels }}
  ports:
    - {name: redis, port: 6379}
---
# Each pod has a DNS name even before it is ready, since it needs `apply` and the other nodes to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - {name: redis, port: 6379}
---
# Only nodes may reach the cluster bus. If the network plugin ignores policies, the secret still protects the bus.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
spec:
  podSelector:
    matchLabels: {{ $labels }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: 6379, protocol: TCP}
        - {port: 9121, protocol: TCP}
    - from:
        - podSelector:
            matchLabels: {{ $labels }}
      ports:
        - {port: 16379, protocol: TCP}
        - {port: 16379, protocol: UDP}
