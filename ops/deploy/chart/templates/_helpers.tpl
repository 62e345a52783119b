{{- define "moso.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{/* The labels that select a component. Takes (list $ COMPONENT). No versions: selectors can never change. */}}
{{- define "moso.selector" -}}
app.kubernetes.io/name: moso
app.kubernetes.io/instance: {{ include "moso.name" (index . 0) | quote }}
app.kubernetes.io/component: {{ index . 1 }}
{{- end }}

{{/* Takes (list $ COMPONENT NAME). */}}
{{- define "moso.metadata" -}}
{{- $ := index . 0 -}}
name: {{ index . 2 | quote }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "moso.selector" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
  helm.sh/chart: {{ printf "%s-%s" $.Chart.Name $.Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- end }}

{{- define "moso.image" -}}
{{- $repository := required "image.repository is required: moso's image is in no public registry, so push it to yours and name it here" .Values.image.repository -}}
{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* A value as an argument or variable. Helm would print 1000000 as 1e+06, and Kubernetes would expand $(NAME). */}}
{{- define "moso.word" -}}
{{ ternary . (toJson .) (kindIs "string" .) | replace "$" "$$" | quote }}
{{- end }}

{{/* Takes (list $ COMPONENT). */}}
{{- define "moso.podMetadata" -}}
{{- $own := get (index . 0).Values (index . 1) -}}
labels:
  {{- include "moso.selector" . | nindent 2 }}
  {{- with $own.podLabels }}{{ toYaml . | nindent 2 }}{{ end }}
{{- with $own.podAnnotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* What all pods have in common. Takes (list $ COMPONENT). */}}
{{- define "moso.pod" -}}
{{- $ := index . 0 -}}
{{- $own := get $.Values (index . 1) -}}
automountServiceAccountToken: false
# A Service named moso or moso-node would set variables that begin with MOSO_.
enableServiceLinks: false
# As process 1, a program would ignore SIGTERM until it has a handler, and would have to collect orphans.
shareProcessNamespace: true
securityContext:
  {{- range $key, $value := $.Values.podSecurityContext }}
  {{- if not (kindIs "invalid" $value) }}
  {{ $key }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
{{- with $.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName" }}
{{- with get $own $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* What all containers have in common. Takes (list $ COMPONENT). */}}
{{- define "moso.container" -}}
{{- $ := index . 0 -}}
{{- $own := get $.Values (index . 1) -}}
image: {{ $own.image | default (include "moso.image" $) | quote }}
imagePullPolicy: {{ $.Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  {{- if eq (toString $own.isolation) "sandbox" }}
  # bubblewrap creates namespaces and mounts /proc, which the default profiles and masks prevent.
  procMount: Unmasked
  seccompProfile: {type: Unconfined}
  appArmorProfile: {type: Unconfined}
  {{- end }}
{{- $resources := deepCopy ($own.resources | default dict) }}
{{- if and $own.scratchGiB (not (contains "ephemeral-storage" (toJson $resources))) }}
{{- $requests := set ($resources.requests | default dict) "ephemeral-storage" (printf "%dGi" (int $own.scratchGiB)) }}
{{- $_ := set $resources "requests" $requests }}
{{- end }}
{{- with $resources }}
resources: {{ toJson . }}
{{- end }}
{{- end }}

{{/* Variables by which workers and pages find the cluster. */}}
{{- define "moso.clientEnv" -}}
- name: MOSO_CONNECT
  valueFrom: {secretKeyRef: {name: {{ include "moso.name" $ }}-nodes, key: connect}}
- {name: MOSO_CA, value: /etc/moso/ca.pem}
- {name: MOSO_TOKEN_FILE, value: /etc/moso/token}
{{- end }}

{{/* What a node's containers have in common. All nodes mount one Secret, and each takes the files with its pod's name. */}}
{{- define "moso.nodeContainer" -}}
{{ include "moso.container" (list . "node") }}
env:
  - name: POD
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  - {name: MOSO_NODE_CONFIG, value: /etc/moso/$(POD).toml}
  - {name: MOSO_NODE_TLS_CERT, value: /etc/moso/$(POD).pem}
  - {name: MOSO_NODE_TLS_KEY, value: /etc/moso/$(POD).key}
  # The volume's own folder belongs to root, so the node could not make it private.
  - {name: MOSO_NODE_DATA, value: /var/lib/moso/data}
  {{- $config := .Values.node.config | default dict }}
  {{- if and .Values.sharedClaim (not (hasKey $config "history")) }}
  - {name: MOSO_NODE_HISTORY, value: /shared/history}
  {{- end }}
  {{- range $key, $value := $config }}
  - {name: MOSO_NODE_{{ upper $key }}, value: {{ include "moso.word" $value }}}
  {{- end }}
  # For commands by `kubectl exec`.
  - name: MOSO_CONNECT
    valueFrom: {secretKeyRef: {name: {{ include "moso.name" $ }}-nodes, key: connect}}
  - {name: MOSO_CA, value: /etc/moso/ca.pem}
  - {name: HOME, value: /tmp}
  {{- with .Values.node.env }}{{ toYaml . | nindent 2 }}{{ end }}
volumeMounts:
  - {name: data, mountPath: /var/lib/moso}
  # Without subPath, or renewed files would never arrive.
  - {name: keys, mountPath: /etc/moso, readOnly: true}
  - {name: tmp, mountPath: /tmp}
  {{- if .Values.sharedClaim }}
  - {name: shared, mountPath: /shared}
  {{- end }}
  {{- with .Values.node.volumeMounts }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{/* The ports of a node, for Services. */}}
{{- define "moso.ports" -}}
- {name: api, port: 7400}
- {name: peer, port: 7401}
- {name: https, port: 7402}
{{- with (.Values.node.config | default dict).panda }}
- {name: panda, port: {{ splitList ":" . | last }}}
{{- end }}
{{- end }}
