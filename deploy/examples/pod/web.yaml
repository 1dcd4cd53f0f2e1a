# A program that calls others by name.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  labels: {mesh: raftreg}
spec:
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      serviceAccountName: web
      hostAliases:
        - {ip: 127.1.0.1, hostnames: [api, api.service.consul]}
        - {ip: 127.1.0.2, hostnames: [billing, billing.service.consul]}
      initContainers:
        - name: sidecar
          env:
            - {name: RAFTREG_UPSTREAMS, value: "api:127.1.0.1:80, billing:127.1.0.2:80"}
      containers:
        - name: web
          image: busybox:stable
          command: [sh, -c, "trap exit TERM; sleep inf & wait"]
          securityContext:
            runAsUser: 1000
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
      volumes:
        - {name: mesh, emptyDir: {}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: web}
