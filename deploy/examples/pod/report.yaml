# A Job that calls once, at its start. It completes when its program ends.
apiVersion: batch/v1
kind: Job
metadata:
  name: report
  labels: {mesh: raftreg}
spec:
  suspend: true
  backoffLimit: 0
  template:
    metadata:
      labels: {app: report}
    spec:
      serviceAccountName: report
      restartPolicy: Never
      hostAliases:
        - {ip: 127.1.0.1, hostnames: [api]}
      initContainers:
        - name: sidecar
          env:
            - {name: RAFTREG_UPSTREAMS, value: "api:127.1.0.1:80"}
      containers:
        - name: report
          image: busybox:stable
          command: [wget, -qO-, http://api/]
          securityContext:
            runAsUser: 1000
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
      volumes:
        - {name: mesh, emptyDir: {}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: report}
