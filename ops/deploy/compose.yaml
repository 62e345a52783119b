# Three nodes, a worker and the web UI on one machine. See ops/docs/containers.md.
#
#   docker compose up --detach --wait
#   docker compose run --rm moso submit --queue default --wait -- echo hello
#   docker compose run --rm --entrypoint cat moso /etc/moso/operator.token     # to log in at https://127.0.0.1:7480
name: moso

x-container: &container
  image: ${MOSO_IMAGE:-moso:0.6.0}
  # Otherwise an image of this name would be fetched from whoever has published one.
  pull_policy: ${MOSO_PULL_POLICY:-never}
  init: true
  read_only: true
  tmpfs: [/tmp:exec]
  cap_drop: [ALL]
  security_opt: [no-new-privileges:true]
  logging: {driver: json-file, options: {max-size: 10m, max-file: "3"}}

x-node: &node
  <<: *container
  command: [node, --config, /etc/moso/node.toml]
  restart: unless-stopped
  stop_grace_period: 1m
  # Not on each other: no node of a new cluster is ready before all run.
  depends_on: {setup: {condition: service_completed_successfully}}
  healthcheck:
    test: [CMD, moso, doctor, --config, /etc/moso/node.toml, --ready]
    interval: 5s
    timeout: 10s
    start_period: 5m

x-client: &client
  MOSO_CONNECT: node1:7400,node2:7400,node3:7400
  MOSO_CA: /etc/moso/ca.pem

x-operator: &operator
  <<: *container
  environment: {<<: *client, MOSO_TOKEN_FILE: /etc/moso/operator.token, HOME: /tmp}
  volumes: [operator-keys:/etc/moso:ro]

services:
  # Creates the cluster's folder, or renews what is in it, and gives each container its own part: jobs must not get at
  # the nodes' keys. It runs as root because new volumes belong to root.
  setup:
    <<: *container
    user: "0:0"
    cap_add: [CHOWN, DAC_OVERRIDE]
    network_mode: none
    environment: {USER: operator}
    entrypoint: [sh, -euc]
    command:
      - |
        umask 077
        if [ -d /authority/moso ]; then
          moso cluster renew /authority/moso >/dev/null
        else
          rm -rf /authority/new
          moso cluster init moso --hosts node1,node2,node3 --shards ${MOSO_SHARDS:-6} --web 127.0.0.1 \
            --history /history --folder /authority/new >/dev/null
          mv /authority/new /authority/moso
        fi
        cd /authority/moso
        give() {
          to=/keys/$$1
          shift
          for file; do
            rm -f "$$to/.new"
            cp "$$file" "$$to/.new"
            chown 10001:10001 "$$to/.new"
            mv "$$to/.new" "$$to/$${file##*/}"
          done
        }
        for node in node1 node2 node3; do give $$node hosts/$$node/*; done
        moso token create --ca-dir ca --user operator --days 365 --file submitter.token >/dev/null
        give worker worker/ca.pem submitter.token
        give operator operator.token web/ca.pem web/web.key web/web.pem
        chown 10001:10001 /history
    volumes:
      - authority:/authority
      - node1-keys:/keys/node1
      - node2-keys:/keys/node2
      - node3-keys:/keys/node3
      - worker-login:/keys/worker
      - operator-keys:/keys/operator
      - history:/history

  node1:
    <<: *node
    volumes: [node1-keys:/etc/moso:ro, node1-data:/var/lib/moso, history:/history]
  node2:
    <<: *node
    volumes: [node2-keys:/etc/moso:ro, node2-data:/var/lib/moso, history:/history]
  node3:
    <<: *node
    volumes: [node3-keys:/etc/moso:ro, node3-data:/var/lib/moso, history:/history]

  queue:
    <<: *operator
    entrypoint: [sh, -c, "moso queue create default --if-missing && moso user set operator 'own_workers=*'"]
    depends_on: &cluster
      node1: {condition: service_healthy}
      node2: {condition: service_healthy}
      node3: {condition: service_healthy}

  # A container cannot isolate jobs, so this worker has the token of one user, and gets only that user's jobs.
  worker:
    <<: *container
    command: [worker, --queue, default, "--drain-timeout=${MOSO_DRAIN:-1h}"]
    environment: {<<: *client, MOSO_TOKEN_FILE: /etc/moso/submitter.token, HOME: /var/lib/moso, TMPDIR: /var/lib/moso}
    working_dir: /var/lib/moso
    volumes: [worker-login:/etc/moso:ro, worker-scratch:/var/lib/moso]
    restart: unless-stopped
    # Running jobs may end first. In the extra minute, the worker returns unfinished jobs to the queue.
    stop_grace_period: ${MOSO_DRAIN:-1h}1m
    depends_on: {queue: {condition: service_completed_successfully}}

  pages:
    <<: *operator
    command:
      - web
      - --listen=0.0.0.0:7480
      - --url=https://127.0.0.1:${MOSO_PAGES_PORT:-7480}
      - --tls-cert=/etc/moso/web.pem
      - --tls-key=/etc/moso/web.key
      - --history=/history
    volumes: [operator-keys:/etc/moso:ro, history:/history:ro]
    ports: ["127.0.0.1:${MOSO_PAGES_PORT:-7480}:7480"]
    restart: unless-stopped
    depends_on: *cluster

  # The command, as the operator. It runs in here because clients call all nodes by names that only containers know.
  moso:
    <<: *operator
    profiles: [command]

volumes:
  authority:
  history:
  node1-data:
  node1-keys:
  node2-data:
  node2-keys:
  node3-data:
  node3-keys:
  operator-keys:
  worker-login:
  worker-scratch:
