{{- if not .Values.externalServers }}
{{- $name := include "raftreg.name" . }}
{{- $labels := include "raftreg.labels" (list . "server") }}
{{- $settings := include "raftreg.settings" . | fromJson }}
# A settings file for each pod. A cluster is founded only if all these pods are empty, and a pod that
# `kubectl scale` adds has no file: so no pod founds a second cluster. A new number restarts no server.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "raftreg.metadata" (list . "" "server") | nindent 2 }}
data:
  {{- range until (int .Values.servers) }}
  {{ $name }}-{{ . }}.json: {{ merge (dict "bootstrap_expect" $.Values.servers) $settings | toJson | quote }}
  {{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "raftreg.metadata" (list . "" "server") | nindent 2 }}
spec:
  replicas: {{ .Values.servers }}
  serviceName: {{ $name }}-servers
  # No server is ready before all have founded the cluster.
  podManagementPolicy: Parallel
  # Time for agents and Services to learn the new address before the next server stops.
  minReadySeconds: 5
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations: {{- merge (dict "checksum/config" (toJson $settings | sha256sum)) (.Values.podAnnotations | default dict) | toYaml | nindent 8 }}
    spec:
      {{- include "raftreg.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
      containers:
        - name: server
          {{- include "raftreg.container" . | nindent 10 }}
          args: [server]
          env:
            - name: RAFTREG_NODE
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: RAFTREG_BIND
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - {name: RAFTREG_CONFIG, value: /etc/raftreg/$(RAFTREG_NODE).json}
            # The image sets these two, and a variable wins over the file.
            - {name: RAFTREG_DATA_DIR, value: {{ quote $settings.data_dir }}}
            - {name: RAFTREG_LOG_FORMAT, value: {{ quote $settings.log_format }}}
            # For commands in `kubectl exec`.
            - {name: RAFTREG_HTTP_TOKEN_FILE, value: /run/raftreg/management-token}
          ports:
            - {name: raft, containerPort: 8300}
            - {name: https, containerPort: 8501}
            - {name: dns, containerPort: 8600, protocol: UDP}
            - {name: dns-tcp, containerPort: 8600, protocol: TCP}
          readinessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /v1/status/ready}
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            # Nodes still send new connections to a pod for a moment after its deletion.
            preStop: {exec: {command: [sleep, "3"]}}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/raftreg}
            - {name: settings, mountPath: /etc/raftreg, readOnly: true}
            - {name: secrets, mountPath: /run/raftreg, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: settings
          configMap: {name: {{ $name }}}
        - name: secrets
          projected:
            defaultMode: 288 # 0440
            sources:
              - secret:
                  name: {{ quote .Values.secret }}
                  items:
                    {{- range list "ca.pem" "ca-key.pem" "raft-ca.pem" "raft-ca-key.pem" "management-token" "dns-token" }}
                    - {key: {{ . }}, path: {{ . }}}
                    {{- end }}
              {{- with .Values.tlsSecret }}
              - secret:
                  name: {{ quote . }}
                  items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}, {key: ca.crt, path: ca.crt}]
              {{- end }}
        - name: tmp
          emptyDir: {}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage.size }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "raftreg.metadata" (list . "" "server") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
{{- end }}
