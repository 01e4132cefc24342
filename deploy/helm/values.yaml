# Build it from deploy/Dockerfile. There is no default, because no image is published.
image: ""
imagePullSecrets: []

# These go into cluster.toml. There are shards * (1 + replicas) pods, but at least three, and five in place of four.
shards: 3
replicas: 1
# `sync` or `async`. If it is empty, a new cluster is in sync mode, and an existing cluster keeps its mode.
durability: ""
settings:
  maxmemory: 512mb
# The ACL rules of each user but `default`. Its password is NAME.password in the Secret RELEASE-auth.
users:
  app: "~* &* +@all -@admin -@dangerous +info"

# Whether `helm install` forms a cluster from empty volumes.
# Argo CD takes every sync for an installation, so turn it off there after the first sync.
create: true

# Whether `helm install` creates the Secrets RELEASE-auth and RELEASE-tls if they are missing.
# Turn it off with Argo CD or `helm template`, which cannot see them and would replace them.
generateSecrets: true

# What the cluster survives the loss of: a `host` or a `zone`. Pods stay pending unless there are at least three.
# Zones need Kubernetes 1.35. For a trial on fewer hosts, use `none`.
failureDomain: host
# How many pods one host or zone may have. With 0, the limit is the largest number below half of the pods.
# A change of the limit restarts one pod at a time, so set a number to scale without restarts.
maxPodsPerDomain: 0

# The memory limit must cover `maxmemory` plus the pages that are copied on write during a snapshot.
resources:
  requests: {cpu: 250m, memory: 1Gi}
  limits: {memory: 1Gi}
# Kubernetes lets no upgrade change these two.
storage: 4Gi
storageClass: ""

# More options for each node, such as --loadmodule=NAME.
nodeArgs: []
nodeSelector: {}
tolerations: []
clusterDomain: cluster.local
