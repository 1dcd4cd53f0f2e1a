{{- if not .Values.externalServers }}
{{- $labels := include "raftreg.labels" (list . "server") }}
{{- $private := dict "consul.hashicorp.com/service-sync" "false" }}
# The API, at the servers that are ready.
apiVersion: v1
kind: Service
metadata: {{- include "raftreg.metadata" (list . "" "api") | nindent 2 }}
  annotations: {{- merge dict (.Values.service.annotations | default dict) $private | toYaml | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- $labels | nindent 4 }}
  ports:
    - name: https
      port: 8501
      targetPort: https
      {{- with .Values.service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
---
# An address record for each server, by which they find each other before they are ready.
apiVersion: v1
kind: Service
metadata: {{- include "raftreg.metadata" (list . "-servers" "server") | nindent 2 }}
  annotations: {{- toYaml $private | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: raft, port: 8300, targetPort: raft}
    - {name: https, port: 8501, targetPort: https}
---
# DNS, also at servers that are not ready: they answer without a majority.
apiVersion: v1
kind: Service
metadata: {{- include "raftreg.metadata" (list . "-dns" "dns") | nindent 2 }}
  annotations: {{- toYaml $private | nindent 4 }}
spec:
  {{- with .Values.dns.clusterIP }}
  clusterIP: {{ quote . }}
  {{- end }}
  publishNotReadyAddresses: true
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: dns, port: 53, protocol: UDP, targetPort: dns}
    - {name: dns-tcp, port: 53, protocol: TCP, targetPort: dns-tcp}
{{- end }}
