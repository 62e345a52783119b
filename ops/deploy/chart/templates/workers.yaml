{{- if .Values.worker.count }}
{{- $worker := list . "worker" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "moso.metadata" (list . "worker" (print (include "moso.name" $) "-worker")) | nindent 2 }}
spec:
  replicas: {{ int .Values.worker.count }}
  # On full machines, a new worker only fits once an old one has drained.
  strategy: {rollingUpdate: {maxSurge: 25%, maxUnavailable: 1}}
  progressDeadlineSeconds: {{ add .Values.worker.drainSeconds 600 }}
  selector:
    matchLabels:
      {{- include "moso.selector" $worker | nindent 6 }}
  template:
    metadata:
      {{- include "moso.podMetadata" $worker | nindent 6 }}
    spec:
      {{- include "moso.pod" $worker | nindent 6 }}
      {{- if eq (toString .Values.worker.isolation) "sandbox" }}
      hostUsers: false
      {{- end }}
      # After SIGTERM a worker takes no more jobs, and ends with its last one. In the extra minute, it returns
      # unfinished jobs to their queues.
      terminationGracePeriodSeconds: {{ add .Values.worker.drainSeconds 60 }}
      containers:
        - name: worker
          {{- include "moso.container" $worker | nindent 10 }}
          # A worker ends if a queue is missing. Waiting here lets `helm install --wait` return, so that it can be created.
          command:
            - sh
            - -c
            - |
              for word; do
                case $word in --queue=*) until moso queue show -- "${word#*=}" >/dev/null; do sleep 5; done ;; esac
              done
              exec moso worker "$@"
            - sh
          args:
            {{- range .Values.worker.queues }}
            - {{ include "moso.word" (print "--queue=" .) }}
            {{- end }}
            {{- with .Values.worker.owner }}
            - {{ include "moso.word" (print "--owner=" .) }}
            {{- end }}
            {{- with .Values.worker.isolation }}
            - {{ ternary "--isolate" "--no-isolate" (eq . "sandbox") }}
            {{- end }}
            # Otherwise it would offer all that is free on the machine.
            - --disk={{ int .Values.worker.scratchGiB }}GiB
            {{- if not (contains "--drain-timeout" (join " " .Values.worker.args)) }}
            - --drain-timeout={{ int .Values.worker.drainSeconds }}s
            {{- end }}
            {{- range .Values.worker.args }}
            - {{ include "moso.word" . }}
            {{- end }}
          workingDir: /scratch
          env:
            {{- include "moso.clientEnv" . | nindent 12 }}
            - {name: HOME, value: /scratch}
            - {name: TMPDIR, value: /scratch}
            {{- with .Values.worker.env }}{{ toYaml . | nindent 12 }}{{ end }}
          volumeMounts:
            - {name: keys, mountPath: /etc/moso, readOnly: true}
            - {name: scratch, mountPath: /scratch}
            - {name: tmp, mountPath: /tmp}
            {{- with .Values.worker.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: keys
          secret: {secretName: {{ include "moso.name" $ }}-worker, defaultMode: 0440}
        # No sizeLimit: one job that exceeds it would have the pod evicted with all the others.
        - {name: scratch, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        {{- with .Values.worker.volumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
