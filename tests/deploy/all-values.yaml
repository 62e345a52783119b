# Every value of the chart, so that each branch of its templates is rendered.
image: {repository: registry.example.org/moso, tag: "1.10", pullPolicy: Always, pullSecrets: [registry]}
sharedClaim: shared
node:
  count: 3
  storage: {size: 1Ti, className: fast}
  config:
    api: "[::]:7400"
    panda: "[::]:7403"
    panda_upload_s: 12096000
    mail_server: smtp://moso:pa$(POD)@mail.example.org
  restoreFrom: /shared/monday
  antiAffinity: preferred
  loadBalancers: {enabled: true, annotations: {example.org/hostname: "{pod}.example.org"}, sourceRanges: [192.0.2.0/24]}
  <<: &pod
    resources: {limits: {memory: 8Gi}}
    env: [{name: MOSO_LOG, value: debug}]
    volumes: [{name: more, configMap: {name: more}}]
    volumeMounts: [{name: more, mountPath: /etc/more}]
    podLabels: {team: "1"}
    podAnnotations: {example.org/note: "yes"}
    nodeSelector: {disk: fast}
    tolerations: [{key: batch, operator: Exists}]
    priorityClassName: high
    serviceAccountName: default
worker:
  count: 2
  queues: [CERN, "1"]
  owner: anna
  isolation: none
  args: [--slots, 8]
  image: registry.example.org/analysis:1
  drainSeconds: 1209600
  scratchGiB: 100
  <<: *pod
pages:
  enabled: true
  url: https://moso.example.org
  args: [--login, https://login.example.org, --login-client, moso]
  tlsSecret: issued
  service: {type: LoadBalancer, annotations: {example.org/note: "yes"}}
  <<: *pod
