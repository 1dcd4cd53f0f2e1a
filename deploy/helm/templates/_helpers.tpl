{{/* The start of all names. A release may have a name that is too long, or not valid, for a Service. */}}
{{- define "raftreg.name" -}}
{{- $name := .Release.Name | replace "." "-" }}
{{- if not (hasPrefix "raftreg" $name) }}{{ $name = print "raftreg-" $name }}{{ end }}
{{- if gt (len $name) 40 }}{{ $name = print (trunc 34 $name) (sha256sum $name | trunc 6) }}{{ end }}
{{- $name }}
{{- end }}

{{/* Labels of a component, also for selectors. Arguments: the root, and the component. */}}
{{- define "raftreg.labels" -}}
app.kubernetes.io/name: raftreg
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Metadata of an object. Arguments: the root, the end of its name, and the component. */}}
{{- define "raftreg.metadata" -}}
name: {{ include "raftreg.name" (first .) }}{{ index . 1 }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{- include "raftreg.labels" . | nindent 2 }}
{{- end }}

{{/* The settings of all servers, as JSON. */}}
{{- define "raftreg.settings" -}}
{{- range list "node" "node_id" "bind" "advertise" "advertise_addr" "bootstrap_expect" "ports" "http_port" "https_port" "dns_port" "raft_port" }}
{{- if hasKey $.Values.config . }}{{ fail (printf "config.%s is set by the chart: remove it" .) }}{{ end }}
{{- end }}
{{- if hasKey .Values.config "domain" }}{{ fail "config.domain: write config.dns.domain" }}{{ end }}
{{- if and .Values.config.restore (gt (int .Values.servers) 1) }}
{{- fail "config.restore needs servers=1: each server would found a cluster" }}
{{- end }}
{{- $settings := mergeOverwrite (include "raftreg.defaults" . | fromYaml) (deepCopy .Values.config) }}
{{- $service := print (include "raftreg.name" .) "." .Release.Namespace }}
{{- $hosts := list $service (print $service ".svc") (print $service ".svc.cluster.local") }}
{{- $hosts = concat $hosts (dig "http" "allowed_hosts" list $settings) }}
{{- mergeOverwrite $settings (dict "http" (dict "allowed_hosts" $hosts)) | toJson }}
{{- end }}

{{- define "raftreg.defaults" -}}
# Not the root of the volume, which may be open to all users.
data_dir: /var/lib/raftreg/data
backup: {dir: /var/lib/raftreg/backups}
# The search path of a pod completes this name in any cluster domain.
join: [{{ include "raftreg.name" . }}-servers]
authority_dir: /run/raftreg
client: 127.0.0.1
https_port: 8501
https_listen: ["::"]
dns_listen: ["::"]
log_format: json
datacenter: dc1
dns: {domain: consul}
acl:
  enabled: true
  enforce: true
  initial_management_token_file: /run/raftreg/management-token
  dns_token_file: /run/raftreg/dns-token
{{- if .Values.tlsSecret }}
tls: {cert_file: /run/raftreg/tls.crt, key_file: /run/raftreg/tls.key, ca_file: /run/raftreg/ca.crt}
{{- end }}
{{- end }}

{{/* Fields of all pods. */}}
{{- define "raftreg.pod" -}}
# A Service named raftreg would otherwise set variables that begin with RAFTREG_.
enableServiceLinks: false
{{- $context := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") "fsGroupChangePolicy" "OnRootMismatch" }}
securityContext: {{- mergeOverwrite $context (.Values.podSecurityContext | default dict) | toYaml | nindent 2 }}
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- with get $.Values $field }}
{{ $field }}: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}

{{/* Fields of all containers. */}}
{{- define "raftreg.container" -}}
image: {{ required "set image: build it from deploy/docker/Dockerfile" .Values.image | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The variables by which a command reaches and verifies the servers. */}}
{{- define "raftreg.client" -}}
{{- $settings := include "raftreg.settings" . | fromJson }}
{{- $servers := .Values.externalServers | default (list (print (include "raftreg.name" .) ":8501")) -}}
- {name: RAFTREG_HTTP_ADDR, value: {{ print "https://" (join ",https://" $servers) | quote }}}
- {name: RAFTREG_CACERT, value: /run/raftreg/ca.pem}
- {name: RAFTREG_TLS_SERVER_NAME, value: {{ print "server." $settings.datacenter "." $settings.dns.domain | quote }}}
{{- end }}

{{/* The volume of a client. Arguments: the root, and the tokens that it gets besides the CA's certificate. */}}
{{- define "raftreg.clientSecrets" -}}
{{- $values := (first .).Values -}}
- name: secrets
  projected:
    defaultMode: 288 # 0440
    sources:
      - secret:
          name: {{ $values.tlsSecret | default $values.secret | quote }}
          items: [{key: {{ if $values.tlsSecret }}ca.crt{{ else }}ca.pem{{ end }}, path: ca.pem}]
      - secret:
          name: {{ $values.secret | quote }}
          items:
            {{- range rest . }}
            - {key: {{ . }}, path: {{ . }}}
            {{- end }}
{{- end }}
