# Gives the pods of a Deployment or Job an agent and a sidecar. Each pod brings:
# - the label `app` and a service account, both with the name of its service;
# - the volume `mesh`, with its definition if others call it.
apiVersion: apps/v1
kind: Deployment
metadata: {name: any}
spec:
  template:
    spec:
      terminationGracePeriodSeconds: 45
      securityContext:
        runAsNonRoot: true
        fsGroup: 8300
        seccompProfile: {type: RuntimeDefault}
        sysctls:
          - {name: net.ipv4.ip_unprivileged_port_start, value: "0"}
      # Kubernetes starts these before the program, and stops them after it, the agent last.
      initContainers:
        - name: agent
          image: raftreg
          restartPolicy: Always
          # Gets the token of agent and sidecar, renews it, and logs out when the agent has ended.
          args:
            - login
            - --http-addr=https://$(RAFTREG_JOIN)
            - --ca-file=/run/servers/ca.pem
            - --method=pods
            - --bearer-token-file=/run/identity/jwt
            - --token-sink-file=/run/login/token
            - --
            - raftreg
            - agent
          startupProbe:
            exec:
              command: [test, -s, /run/login/token]
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 180
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: RAFTREG_NODE, value: pod-$(POD)}
            - {name: RAFTREG_CLIENT, value: 127.0.0.1}
            - {name: RAFTREG_FORGET_AFTER_S, value: "30"}
            - {name: RAFTREG_CONFIG_DIR, value: /run/mesh}
            - {name: RAFTREG_JOIN, valueFrom: {configMapKeyRef: {name: raftreg-servers, key: join}}}
            - {name: RAFTREG_TLS_OUTGOING, value: "true"}
            - {name: RAFTREG_TLS_CA_FILE, value: /run/servers/ca.pem}
            - {name: RAFTREG_ACL_ENFORCE, value: "true"}
            - {name: RAFTREG_ACL_AGENT_TOKEN_FILE, value: /run/login/token}
          volumeMounts:
            - {name: mesh, mountPath: /run/mesh}
            - {name: raftreg-identity, mountPath: /run/identity}
            - {name: raftreg-login, mountPath: /run/login}
            - {name: raftreg-servers, mountPath: /run/servers}
            - {name: raftreg-data, mountPath: /var/lib/raftreg}
          resources:
            requests: {cpu: 20m, memory: 120Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
        - name: sidecar
          image: raftreg
          restartPolicy: Always
          args: [proxy]
          env:
            - {name: RAFTREG_SERVICE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['app']"}}}
            - {name: RAFTREG_HTTP_TOKEN_FILE, value: /run/login/token}
          # The program starts when it can call others. The admin port is on loopback, which httpGet can't reach.
          startupProbe:
            exec:
              command: [python, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:19000/started')"]
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 90
          volumeMounts:
            - {name: raftreg-login, mountPath: /run/login, readOnly: true}
          resources:
            requests: {cpu: 50m, memory: 80Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - {name: raftreg-servers, configMap: {name: raftreg-servers}}
        - {name: raftreg-data, emptyDir: {}}
        - {name: raftreg-login, emptyDir: {medium: Memory}}
        - name: raftreg-identity
          projected:
            sources: [{serviceAccountToken: {path: jwt, audience: raftreg}}]
