# See ops/docs/kubernetes.md. The cluster's name, shards and members come from `moso cluster init`, by the Secrets.

# Stands for the release's name in those of all objects and hosts, for example within another chart.
fullnameOverride: ""

image:
  # Required: where you have pushed the image, such as registry.example.org/moso.
  repository: ""
  # Default: the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Of all pods. On OpenShift, set the first three to null.
podSecurityContext:
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # Otherwise each start changes the mode of every file of the volume.
  fsGroupChangePolicy: OnRootMismatch
  runAsNonRoot: true
  seccompProfile: {type: RuntimeDefault}

# A claim that many pods can write (ReadWriteMany), mounted as /shared in nodes and pages: for the history, which is not
# kept without it, and for backups. User 10001 must be able to write it: most such volumes ignore fsGroup.
sharedClaim: ""

node:
  # Pods RELEASE-1 to RELEASE-N. Each needs a host in the cluster's folder.
  count: 3
  # To lower `count`, first remove the last nodes with `moso cluster remove-node`, then name the new count here too.
  shrinkTo: 0
  # Kubernetes lets neither change after the installation; enlarge the claims themselves. No class: the default one.
  storage: {size: 20Gi, className: ""}
  # Keys of the configuration file, such as {api_memory_mib: 512, panda: "0.0.0.0:7403"}. With IPv6, set api, peer and
  # http to "[::]:7400" and so on.
  config: {}
  # A backup below /shared, from which nodes without data are restored before they start. Unset it afterwards.
  restoreFrom: ""
  # required: no two nodes on one machine. preferred: for trying out on fewer machines than nodes.
  antiAffinity: required
  # For clients outside Kubernetes, which must reach every node: a load balancer for each. The hosts in the cluster's
  # folder are then their names, such as atlas-1.example.org. In annotations, {pod} stands for the pod's name. Pods
  # call these names too, so sourceRanges must include the pods' network and the cluster's outgoing addresses.
  loadBalancers: {enabled: false, annotations: {}, sourceRanges: []}
  # A limit on memory must be above moso_memory_limit_bytes plus moso_job_bytes.
  resources:
    requests: {cpu: 500m, memory: 1Gi}
  # These are as in a pod, and the same for workers and pages.
  env: []
  volumes: []
  volumeMounts: []
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  serviceAccountName: ""

worker:
  count: 0
  # They take jobs once an operator has created these.
  queues: [default]
  # Workers need one of the next two values. This one lets them run only this user's jobs, with this user's token.
  owner: ""
  # To serve all users. sandbox: each job runs in bubblewrap, which `image` must contain. The pod gets a user namespace
  # and no seccomp or AppArmor profile. none: jobs can read each other's files and the worker's token.
  isolation: ""
  # Further options of `moso worker`, such as [--tag, gpu].
  args: []
  # A whole name of an image with `moso`, `sh` and the jobs' programs. Default: that of the nodes.
  image: ""
  # How long running jobs may take once the pod is to end. Then they are requeued without losing an attempt.
  drainSeconds: 3600
  # Scratch space that each worker offers to its jobs together. The pod requests it as ephemeral-storage, unless
  # `resources` sets that.
  scratchGiB: 10
  # A worker offers its limits. Without them it would offer the whole machine. If its jobs exceed the memory, Kubernetes
  # kills the worker with all of them, unless the kubelet has singleProcessOOMKill. Else consider args: [--slots, 1].
  resources:
    limits: {cpu: 2, memory: 4Gi}
  env: []
  volumes: []
  volumeMounts: []
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  serviceAccountName: ""

pages:
  enabled: false
  # Where browsers find them. The default suits `kubectl port-forward service/RELEASE-pages 7480`.
  url: https://localhost:7480
  # Further options of `moso web`, such as those for a login provider.
  args: []
  # A Secret with tls.crt and tls.key. Default: RELEASE-pages-tls, with the certificate for `moso cluster init --web`.
  tlsSecret: ""
  service: {type: ClusterIP, annotations: {}}
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  env: []
  volumes: []
  volumeMounts: []
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  serviceAccountName: ""
