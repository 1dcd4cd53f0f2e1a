{{- define "raftreg.setup" -}}
backoffLimit: 20
template:
  metadata:
    labels: {{- include "raftreg.labels" (list . "setup") | nindent 6 }}
  spec:
    {{- include "raftreg.pod" . | nindent 4 }}
    automountServiceAccountToken: false
    restartPolicy: OnFailure
    containers:
      - name: setup
        {{- include "raftreg.container" . | nindent 8 }}
        args:
          - kubernetes
          - setup
          - --timeout=5m
          - --token-file=/run/raftreg/management-token
          - --dns-token-file=/run/raftreg/dns-token
          {{- if .Values.registrar.enabled }}
          - --registrar-token-file=/run/raftreg/registrar-token
          - --cluster={{ .Values.registrar.cluster }}
          {{- end }}
        env: {{- include "raftreg.client" . | nindent 10 }}
        resources: {{- toYaml .Values.registrar.resources | nindent 10 }}
        volumeMounts:
          - {name: secrets, mountPath: /run/raftreg, readOnly: true}
    volumes: {{- include "raftreg.clientSecrets" (list . "management-token" "dns-token" "registrar-token") | nindent 6 }}
{{- end }}

{{- if not .Values.externalServers }}
{{- $spec := include "raftreg.setup" . }}
# Creates the tokens of DNS and the registrar. It is no hook, since Helm would run that only after
# `--wait`. A Job can't be changed, so each revision and each content has its own name.
apiVersion: batch/v1
kind: Job
metadata: {{- include "raftreg.metadata" (list . (print "-setup-" (print $spec .Release.Revision | sha256sum | trunc 8)) "setup") | nindent 2 }}
spec: {{- $spec | nindent 2 }}
{{- end }}
