# A service that others call. api.json is its definition.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: api
  labels: {mesh: raftreg}
spec:
  replicas: 2
  # Time for the checks of a new pod to pass, before an old pod is stopped.
  minReadySeconds: 10
  selector:
    matchLabels: {app: api}
  template:
    metadata:
      labels: {app: api}
    spec:
      serviceAccountName: api
      containers:
        - name: api
          image: python:3.14-slim
          command: [python, /app/greeter.py]
          env:
            - {name: NAME, value: api}
          # The program listens on loopback. Its sidecar exposes this one path.
          readinessProbe:
            httpGet: {path: /health, port: 21500}
            periodSeconds: 2
          volumeMounts:
            - {name: greeter, mountPath: /app}
          securityContext:
            runAsUser: 1000
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
      volumes:
        - {name: greeter, configMap: {name: greeter}}
        - {name: mesh, configMap: {name: api-definition}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: api}
