# docs/operations/kubernetes.md shows how to install and operate this chart.

# Required: the image that you have built from deploy/docker/Dockerfile, with a tag or digest.
image: ""
imagePullSecrets: []

# The Secret that `raftreg kubernetes secret` prints. Each cluster of servers needs its own.
secret: raftreg

# Number of servers: 1, 3, 5 or 7. Before you lower it, see "Removing servers" in docs/operations/kubernetes.md.
servers: 3

# Settings of the servers, as in docs/reference/settings.md. A change restarts them one at a time.
config: {}

# The volume of each server, for data and backups. Kubernetes refuses changes after the installation.
storage:
  size: 10Gi
  className: ""

# A Secret with tls.crt, tls.key and ca.crt for HTTPS. Without it, each server issues its own certificate.
tlsSecret: ""

# The Service of the API.
service:
  type: ClusterIP
  nodePort: null
  annotations: {}

dns:
  # A fixed address for the Service of DNS, which keeps CoreDNS's settings valid after a new installation.
  clusterIP: ""

registrar:
  enabled: true
  # Name of this Kubernetes cluster. Its services are on the node k8s-NAME.
  cluster: default
  # Export every Service, not only annotated ones.
  all: false
  # Only these namespaces; empty: all.
  namespaces: []
  resources:
    requests: {cpu: 50m, memory: 128Mi}

# HOST:PORT of the HTTPS API of servers elsewhere. The chart then installs only the registrar.
externalServers: []

# Of the servers' pods.
resources:
  requests: {cpu: 250m, memory: 256Mi}
podAnnotations: {}
priorityClassName: ""
extraVolumes: []
extraVolumeMounts: []

# Of all pods. Where the platform chooses the ids, set these three to null.
podSecurityContext:
  runAsUser: 8300
  runAsGroup: 8300
  fsGroup: 8300
nodeSelector: {}
tolerations: []
