{{- if .Values.pages.enabled }}
{{- $pages := list . "pages" }}
{{- $name := print (include "moso.name" $) "-pages" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "moso.metadata" (list . "pages" $name) | nindent 2 }}
spec:
  # The logins are in its memory.
  replicas: 1
  selector:
    matchLabels:
      {{- include "moso.selector" $pages | nindent 6 }}
  template:
    metadata:
      {{- include "moso.podMetadata" $pages | nindent 6 }}
    spec:
      {{- include "moso.pod" $pages | nindent 6 }}
      containers:
        - name: pages
          {{- include "moso.container" $pages | nindent 10 }}
          # Otherwise they would end until the nodes are up, and be restarted ever more slowly.
          command: [sh, -c, 'until moso cluster >/dev/null; do sleep 2; done; exec moso web "$@"', sh]
          args:
            # On IPv6 too, if the nodes are.
            - --listen={{ ternary "[::]" "0.0.0.0" (hasPrefix "[" (toString (.Values.node.config | default dict).api)) }}:7480
            - {{ include "moso.word" (print "--url=" .Values.pages.url) }}
            - --tls-cert=/etc/moso-tls/tls.crt
            - --tls-key=/etc/moso-tls/tls.key
            {{- range .Values.pages.args }}
            - {{ include "moso.word" . }}
            {{- end }}
          env:
            {{- include "moso.clientEnv" . | nindent 12 }}
            - {name: HOME, value: /tmp}
            {{- if .Values.sharedClaim }}
            - {name: MOSO_HISTORY, value: {{ include "moso.word" (dig "history" "/shared/history" (.Values.node.config | default dict)) }}}
            {{- end }}
            {{- with .Values.pages.env }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: https, containerPort: 7480}
          # A file that needs no login and no cluster: the pages can then say what is wrong with it.
          readinessProbe:
            httpGet: {path: /style.css, port: https, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
          volumeMounts:
            - {name: keys, mountPath: /etc/moso, readOnly: true}
            - {name: tls, mountPath: /etc/moso-tls, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.sharedClaim }}
            - {name: shared, mountPath: /shared, readOnly: true}
            {{- end }}
            {{- with .Values.pages.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: keys
          secret: {secretName: {{ $name }}, defaultMode: 0440}
        - name: tls
          secret: {secretName: {{ .Values.pages.tlsSecret | default (print $name "-tls") | quote }}, defaultMode: 0440}
        - {name: tmp, emptyDir: {}}
        {{- with .Values.sharedClaim }}
        - {name: shared, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        {{- with .Values.pages.volumes }}{{ toYaml . | nindent 8 }}{{ end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "moso.metadata" (list . "pages" $name) | nindent 2 }}
  {{- with .Values.pages.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.pages.service.type }}
  selector:
    {{- include "moso.selector" $pages | nindent 4 }}
  ports:
    - {name: https, port: 7480}
{{- end }}
