{{- $node := list . "node" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "moso.metadata" (list . "node" (include "moso.name" $)) | nindent 2 }}
spec:
  serviceName: {{ quote (include "moso.name" $) }}
  replicas: {{ int .Values.node.count }}
  ordinals: {start: 1}
  # No node of a new cluster is ready before all run, so none may wait for another. Restarts still go one by one.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels:
      {{- include "moso.selector" $node | nindent 6 }}
  # Nothing in the template depends on the number of nodes, so growing restarts none.
  template:
    metadata:
      {{- include "moso.podMetadata" $node | nindent 6 }}
    spec:
      {{- include "moso.pod" $node | nindent 6 }}
      terminationGracePeriodSeconds: 60
      {{- $selector := dict "matchLabels" (include "moso.selector" $node | fromYaml) }}
      {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.node.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $apart }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $apart }}}]
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {{ toJson $selector }}
      {{- with .Values.node.restoreFrom }}
      initContainers:
        - name: restore
          {{- include "moso.nodeContainer" $ | nindent 10 }}
          # The folder gets its name last, so that an interrupted restore begins again.
          command:
            - sh
            - -euc
            - |
              data=$MOSO_NODE_DATA
              [ ! -e "$data" ] || exit 0
              rm -rf "$data.new"
              MOSO_NODE_DATA=$data.new moso node restore --backup "$0" --config "$MOSO_NODE_CONFIG"
              mv "$data.new" "$data"
            - {{ include "moso.word" . }}
      {{- end }}
      containers:
        - name: node
          {{- include "moso.nodeContainer" . | nindent 10 }}
          # A node does not create its directory. A pod never starts without its volume, so this hides no missing disk.
          command: [sh, -euc, 'mkdir -p -m 700 "$MOSO_NODE_DATA"; exec moso node']
          ports:
            - {name: api, containerPort: 7400}
            - {name: peer, containerPort: 7401}
            - {name: https, containerPort: 7402}
          # Loading many jobs takes a while: up to an hour is allowed.
          startupProbe:
            httpGet: {path: /healthz, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1800
          # Not /readyz: restarting the remaining nodes would not bring a majority back.
          livenessProbe:
            httpGet: {path: /healthz, port: https, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12
          readinessProbe:
            # Upgrades and evictions wait for this, so no node stops while another one is catching up.
            httpGet: {path: "/readyz?replicas=current", port: https, scheme: HTTPS}
            # With Parallel, some releases ignore minReadySeconds.
            initialDelaySeconds: 10
            periodSeconds: 3
            timeoutSeconds: 5
            failureThreshold: 3
      volumes:
        - name: keys
          secret: {secretName: {{ include "moso.name" $ }}-nodes, defaultMode: 0440}
        - {name: tmp, emptyDir: {}}
        {{- with .Values.sharedClaim }}
        - {name: shared, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        {{- with .Values.node.volumes }}{{ toYaml . | nindent 8 }}{{ end }}
  # No labels: this part can never change. The claims outlive the release.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.node.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.node.storage.size }}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "moso.metadata" (list . "node" (include "moso.name" $)) | nindent 2 }}
spec:
  # However many nodes there are, any two may hold the majority of a shard.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "moso.selector" $node | nindent 6 }}
