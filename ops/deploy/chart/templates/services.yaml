apiVersion: v1
kind: Service
metadata:
  {{- include "moso.metadata" (list . "node" (include "moso.name" $)) | nindent 2 }}
spec:
  clusterIP: None
  # Nodes become ready by finding each other, so their names must resolve before.
  publishNotReadyAddresses: true
  selector:
    {{- include "moso.selector" (list . "node") | nindent 4 }}
  ports:
    {{- include "moso.ports" . | nindent 4 }}
{{- with .Values.node.loadBalancers }}
{{- if .enabled }}
{{- $balancers := . }}
{{- range $number := untilStep 1 (add1 $.Values.node.count | int) 1 }}
{{- $pod := printf "%s-%d" (include "moso.name" $) $number }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "moso.metadata" (list $ "node" $pod) | nindent 2 }}
  {{- with $balancers.annotations }}
  annotations: {{ toJson . | replace "{pod}" $pod }}
  {{- end }}
spec:
  type: LoadBalancer
  publishNotReadyAddresses: true
  # Keeps the callers' addresses, by which connections are limited.
  externalTrafficPolicy: Local
  {{- with $balancers.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "moso.selector" (list $ "node") | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    {{- include "moso.ports" $ | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}
