{{- if .Values.registrar.enabled }}
{{- $name := print (include "raftreg.name" .) "-registrar" }}
{{- $labels := include "raftreg.labels" (list . "registrar") }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "raftreg.metadata" (list . "-registrar" "registrar") | nindent 2 }}
spec:
  # The holder of a lock writes, and the other waits for it.
  replicas: 2
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "raftreg.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      containers:
        - name: registrar
          {{- include "raftreg.container" . | nindent 10 }}
          args:
            - kubernetes
            - run
            - --cluster={{ .Values.registrar.cluster }}
            {{- if .Values.registrar.all }}
            - --all
            {{- end }}
            {{- range .Values.registrar.namespaces }}
            - --namespace={{ . }}
            {{- end }}
          env: {{- include "raftreg.client" . | nindent 12 }}
            - {name: RAFTREG_HTTP_TOKEN_FILE, value: /run/raftreg/registrar-token}
          resources: {{- toYaml .Values.registrar.resources | nindent 12 }}
          volumeMounts:
            - {name: secrets, mountPath: /run/raftreg, readOnly: true}
      volumes: {{- include "raftreg.clientSecrets" (list . "registrar-token") | nindent 8 }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "raftreg.metadata" (list . "-registrar" "registrar") | nindent 2 }}
{{- $role := print $name "." .Release.Namespace }}
{{- $subject := dict "kind" "ServiceAccount" "name" $name "namespace" .Release.Namespace }}
---
# The addresses of nodes, and the id of this cluster.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role }}
  labels: {{- $labels | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [list, watch]}
  - {apiGroups: [""], resources: [namespaces], resourceNames: [kube-system], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role }}
  labels: {{- $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $role }}}
subjects: [{{ toJson $subject }}]
---
# Exports and imports: bound in each of `registrar.namespaces`, or else in the whole cluster.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role }}.services
  labels: {{- $labels | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [services], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch, create, update, delete]}
{{- range .Values.registrar.namespaces | default (list "") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ if . }}RoleBinding{{ else }}ClusterRoleBinding{{ end }}
metadata:
  name: {{ $role }}.services
  {{- with . }}
  namespace: {{ quote . }}
  {{- end }}
  labels: {{- $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $role }}.services}
subjects: [{{ toJson $subject }}]
{{- end }}
{{- end }}
