# Part of tests/packages/long: three hosts that boot systemd. They share one private network, in which host N is 127.0.0.1N.
# shellcheck shell=bash disable=SC2154,SC2016

hosts=(1 2 3)
# busybox is for the test with the oldest glibc, which thus needs no Debian of its own.
host_packages=(systemd systemd-sysv dbus rpm busybox-static)
declare -A init

# on HOST SCRIPT
on() {
    timeout 300 nsenter --all --target "${init[$1]}" env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive sh -ec "$2"
}

# $client is the program of the version that the nodes run.
operator() {
    offline timeout 300 "$client" --connect 127.0.0.11:7400,127.0.0.12:7400,127.0.0.13:7400 --ca "$work/ca/ca.pem" \
        --token-file "$work/operator.token" "$@"
}

# field KEY COMMAND…: a value of what the command prints as JSON.
field() { operator --output json "${@:2}" | python3 -c 'import json, sys; print(json.load(sys.stdin)[sys.argv[1]])' "$1"; }

is_ready() { offline curl --noproxy '*' -fsS -m 10 --cacert "$work/ca/ca.pem" "https://127.0.0.1$1:7402/readyz"; }

main_process() { on "$1" "systemctl show --value -p MainPID $2"; }

# systemd takes over the control group in which it starts, so each gets a new one below ours.
boot() {
    local groups=() mount own
    while read -r mount; do
        own=$(sed -n "s/^[0-9]*:$([[ $mount != */systemd ]] || echo name=systemd)://p" /proc/self/cgroup)
        groups+=("$mount${own%/}/moso-test-${work##*.}-$1")
    done < <(findmnt -rno TARGET -t cgroup2; findmnt -rno TARGET -t cgroup -O name=systemd)
    mkdir "${groups[@]}"
    printf '%s\n' "${groups[@]}" >>"$work/groups"
    (
        for own in "${groups[@]}"; do echo 0 >"$own/cgroup.procs"; done
        exec nsenter --net="$work/network" systemd-nspawn --quiet --boot --register=no --keep-unit --console=passive \
            --link-journal=no --resolv-conf=off --directory "$work/host$1"
    ) >"$work/host$1.log" 2>&1 </dev/null &
    soon pgrep -P $! -x systemd || fail "host $1 does not boot: $(cat "$work/host$1.log")"
    init[$1]=$(pgrep -P $! -x systemd)
    check "host $1 boots" soon on "$1" 'systemctl is-active multi-user.target'
}

# As the earlier release's manual had it: files and a unit written by hand, and all of it root's.
install_old() {
    local root=$work/host$1 member
    install -D "$old/moso-node" "$root/usr/local/bin/moso-node"
    "$moso" ca node "$work/ca" "$1" --host "127.0.0.1$1" >/dev/null
    install -D -m 600 -t "$root/etc/moso" "$work"/ca/{ca.pem,token-keys.json,session-keys.json,"node-$1".{pem,key}}
    {
        printf '%s\n' 'cluster = "atlas"' "node = $1" 'data = "/var/lib/moso"' 'shards = 4'
        printf '%s = "/etc/moso/%s"\n' tls_ca ca.pem tls_cert "node-$1.pem" tls_key "node-$1.key" \
            token_keys token-keys.json session_keys session-keys.json
        for member in "${hosts[@]}"; do
            printf '%s\n' '[[members]]' "node = $member"
            printf "%s = \"127.0.0.1$member:%s\"\n" api 7400 peer 7401 http 7402
        done
    } >"$root/etc/moso/node.toml"
    printf '%s\n' '[Service]' 'ExecStart=/usr/local/bin/moso-node --config /etc/moso/node.toml' 'Restart=on-failure' \
        '[Install]' 'WantedBy=multi-user.target' >"$root/etc/systemd/system/moso-node.service"
    check "host $1 runs the earlier node" on "$1" 'systemctl enable --now moso-node'
}

start_old_cluster() {
    local base host
    client=$old/moso
    base=$(debian "${host_packages[@]}")
    # nspawn keeps its own files there.
    mount -t tmpfs tmpfs /run
    offline true
    "$moso" ca init "$work/ca" --cluster atlas >/dev/null
    "$moso" token create --ca-dir "$work/ca" --user anna --role operator --file "$work/operator.token" >/dev/null
    "$moso" token create --ca-dir "$work/ca" --user worker --role 'worker:*' --file "$work/worker.token" >/dev/null
    for host in "${hosts[@]}"; do
        new_root "host$host" "$base"
        : >"$work/host$host/etc/machine-id"
        boot "$host"
        install_old "$host"
    done
    for host in "${hosts[@]}"; do check "node $host is ready" soon is_ready "$host"; done
    operator queue create LOAD >/dev/null
    operator queue create SITE-A >/dev/null
}

# Notes the number of each job that was accepted. Each job notes its own.
submit_jobs() {
    local first
    first=$(field first_job_id submit --queue LOAD --count "$1" -- sh -c "sleep 0.05; echo \$MOSO_JOB_ID >>'$work/ran'")
    seq "$first" $((first + $1 - 1)) >>"$work/accepted"
}

submit_load() {
    until [[ -e $work/enough ]]; do
        submit_jobs 20
        sleep 0.2
    done
}

jobs_ran() { wc -l <"$work/ran"; }
has_run_over() { (($(jobs_ran) > $1)); }
work_goes_on() { soon has_run_over $(($(jobs_ran) + 100)); }
all_finished() { operator jobs --queue LOAD --state finished --count --output json | grep "\"jobs\": $(wc -l <"$work/accepted"),"; }

install_package() {
    local before
    before=$(main_process "$1" moso-node)
    check "apt installs the .deb on host $1" on "$1" 'apt-get install -y /packages/*.deb'
    said "moso-node.service hides"
    said "stop all nodes, then start them"
    check "the node was not restarted" gives "$before" main_process "$1" moso-node
}

use_packaged_unit() {
    check "the package's unit takes over on host $1" on "$1" '
        rm /etc/systemd/system/moso-node.service /usr/local/bin/moso-node
        chgrp moso /etc/moso/*; chmod 640 /etc/moso/*; chmod 644 /etc/moso/ca.pem
        systemctl reenable moso-node'
}

has_level_over() { (($(field feature_level cluster) > $1)); }

test_upgrade() {
    local host load level
    touch "$work/ran"
    offline "$client" --connect 127.0.0.11:7400 --ca "$work/ca/ca.pem" --token-file "$work/worker.token" \
        worker --queue LOAD --slots 8 >"$work/worker.log" 2>&1 &
    submit_load &
    load=$!
    check "the earlier cluster works" work_goes_on
    level=$(field feature_level cluster)
    for host in "${hosts[@]}"; do install_package "$host"; done

    on 1 'systemctl stop moso-node'
    use_packaged_unit 1
    on 1 'systemctl start moso-node'
    check "a node that is restarted alone says what to do" soon on 1 'journalctl -u moso-node | grep "stop all nodes"'
    check "systemd keeps trying it" soon on 1 'test $(systemctl show --value -p NRestarts moso-node) -gt 1'
    check "the others go on" work_goes_on

    # This leaves jobs that wait and jobs that run.
    touch "$work/enough"
    wait "$load" || fail "FAILED: a submission was not accepted"
    submit_jobs 1000
    for host in "${hosts[@]}"; do on "$host" 'systemctl stop moso-node'; done
    for host in 2 3; do use_packaged_unit "$host"; done
    for host in "${hosts[@]}"; do on "$host" 'systemctl start moso-node'; done
    client=$moso
    for host in "${hosts[@]}"; do
        check "node $host is ready again" soon is_ready "$host"
        check "it is the package's program, run by moso" gives '/usr/bin/moso moso' on "$host" \
            'cd /proc/$(systemctl show --value -p MainPID moso-node); echo $(readlink exe) $(stat -c %U .)'
    done
    check "the feature level is above $level" has_level_over "$level"
    offline "$moso" --connect 127.0.0.11:7400 --ca "$work/ca/ca.pem" --token-file "$work/worker.token" \
        worker --queue LOAD --slots 8 --no-isolate >"$work/new-worker.log" 2>&1 &
    submit_jobs 100
    check "every job has finished" soon all_finished
    check "every job ran once" diff <(sort "$work/accepted") <(sort "$work/ran")
    echo "upgrade: $(jobs_ran) jobs, none lost and none run twice"
}

test_node_unit() {
    local before
    before=$(main_process 1 moso-node)
    check "a reload with a mistake in the file fails" not on 1 'cp -p /etc/moso/node.toml /root; echo nonsense >>/etc/moso/node.toml
        systemctl reload moso-node'
    check "one without succeeds" on 1 'cp -p /root/node.toml /etc/moso; systemctl reload moso-node'
    check "the next version names what still runs" on 1 'apt-get install -y --reinstall /packages/*.deb'
    said "systemctl restart moso-node.service"
    check "none of this restarted the node" gives "$before" main_process 1 moso-node
    on 1 'systemctl kill --signal KILL moso-node'
    check "a node that is killed comes back" soon on 1 'test $(systemctl show --value -p NRestarts moso-node) = 1'
    check "it is ready" soon is_ready 1
}

# give_access HOST worker|web TOKEN OPTIONS
give_access() {
    cp "$work/$3.token" "$work/host$1/etc/moso/$2.token"
    printf '%s\n' MOSO_CONNECT=127.0.0.11:7400,127.0.0.12:7400 MOSO_CA=/etc/moso/ca.pem "MOSO_TOKEN_FILE=/etc/moso/$2.token" \
        "MOSO_${2^^}_OPTIONS=$4" >"$work/host$1/etc/moso/$2.env"
    on "$1" "chgrp moso-$2 /etc/moso/$2.token; chmod 640 /etc/moso/$2.token; install -d -m 1777 /srv/shared /home/shared"
}

# start_job HOST NAME: sets $job to one that runs until the file /srv/shared/NAME exists.
start_job() {
    job=$(field first_job_id submit --queue SITE-A --max-attempts 1 -- \
        sh -c "touch /srv/shared/$2.runs; until test -e /srv/shared/$2; do sleep 0.1; done")
    check "a job runs" soon test -e "$work/host$1/srv/shared/$2.runs"
}

test_worker_unit() {
    local job other stop before unit=moso-worker@SITE-A
    give_access 1 worker worker '--slots 2 --no-isolate'
    check "a worker starts" on 1 "systemctl enable --now $unit"
    check "jobs write to shared folders, may start containers, and cannot read the node's files" \
        operator submit --queue SITE-A --max-attempts 1 --wait -- sh -ec '
            touch here /srv/shared/file /home/shared/file /tmp/file /dev/shm/file
            unshare --user --map-root-user --mount mount -t tmpfs tmpfs /mnt
            grep "NoNewPrivs:.0" /proc/self/status
            test ! -r /etc/moso/node-1.key -a ! -r /var/lib/moso'
    check "others see what they wrote" on 1 'ls /srv/shared/file /home/shared/file /tmp/file'

    start_job 1 drained
    before=$(main_process 1 $unit)
    check "the worker reloads" on 1 "systemctl reload $unit"
    on 1 "systemctl stop $unit" &
    stop=$!
    check "systemctl stop makes it drain" soon on 1 "journalctl -u $unit | grep 'waiting for running jobs'"
    other=$(field first_job_id submit --queue SITE-A -- true)
    check "it is still the same process" gives "$before" main_process 1 $unit
    touch "$work/host1/srv/shared/drained"
    wait $stop || fail "FAILED: systemctl stop"
    check "the running job has finished" gives finished field state job "$job"
    check "the next was not taken" gives activated field state job "$other"
    check "the unit has ended well" gives success on 1 "systemctl show --value -p Result $unit"

    on 1 "mkdir /etc/systemd/system/$unit.service.d; printf '[Service]\nTimeoutStopSec=20\n' >/etc/systemd/system/$unit.service.d/short.conf
        systemctl daemon-reload; systemctl start $unit"
    start_job 1 late
    on 1 "systemctl stop $unit"
    check "a job that outlasts TimeoutStopSec keeps its only attempt" gives activated field state job "$job"
    operator kill --job "$job" >/dev/null
    on 1 "rm -r /etc/systemd/system/$unit.service.d; systemctl daemon-reload"
}

test_web_unit() {
    local before page=(offline curl --noproxy '*' -fsS -m 30 -H "Authorization: Bearer $(cat "$work/operator.token")"
        'http://127.0.0.11:80/queues?json')
    give_access 1 web operator '--listen 127.0.0.11:80'
    check "moso-web starts" on 1 'systemctl enable --now moso-web'
    soon "${page[@]}" || true
    before=$(main_process 1 moso-web)
    check "it reloads" on 1 'systemctl reload moso-web'
    check "it shows the queues, on a port below 1024" "${page[@]}"
    said SITE-A
    check "it is still the same process" gives "$before" main_process 1 moso-web
}

# test_removal HOST KIND REMOVE INSTALL
test_removal() {
    local job removal
    on "$1" 'systemctl enable --now moso-worker@SITE-A'
    start_job "$1" "removed-$2"
    on "$1" "$3" >"$work/removal" 2>&1 &
    removal=$!
    check "removing the .$2 waits for the job" soon grep "waiting for the workers' running jobs" "$work/removal"
    touch "$work/host$1/srv/shared/removed-$2"
    wait $removal || fail "FAILED: $3: $(cat "$work/removal")"
    check "the job has finished" gives finished field state job "$job"
    check "nothing runs or is enabled" gives '' on "$1" 'grep -lx "moso\(-node\)\?" /proc/[0-9]*/comm || true; find /etc/systemd -name "moso*"'
    check "after a new installation the node starts" on "$1" "$4; systemctl enable --now moso-node"
    # A node that had lost its folder would be refused.
    check "it has kept its data" soon is_ready "$1"
}

test_systemd() {
    local rpm_install='rpm --upgrade --nodeps --replacepkgs /packages/*.rpm' before host
    trap 'for host in "${!init[@]}"; do on "$host" "journalctl -u moso-\* -n 20 --no-pager"; done' EXIT
    start_old_cluster
    test_upgrade
    test_node_unit
    test_worker_unit
    test_web_unit
    test_removal 1 deb 'apt-get purge -y moso' "$rpm_install"
    before=$(main_process 1 moso-node)
    check "the next .rpm names what still runs" on 1 "$rpm_install"
    said "systemctl restart moso-node.service"
    check "it has not restarted the node" gives "$before" main_process 1 moso-node
    test_removal 1 rpm 'rpm --erase moso' 'apt-get install -y /packages/*.deb'
    trap - EXIT
}
