# shellcheck shell=bash
# The installer stops on a machine whose users cannot create user namespaces. Part of `run`.
machine worker1.example 11
worker() { ssh worker1.example "$@"; }
moso cluster init atlas --hosts moso1.example --shards 1 --no-history >/dev/null

# The kernel refuses user namespaces to a process in a chroot, so this needs no setting of the real machine.
worker "mkdir /var/lib/root && mount --rbind / /var/lib/root"
cat >/run/bin/restricted <<'END'
#!/bin/sh
exec ssh "$1" "exec chroot /var/lib/root sh -c \"\$(echo $(printf %s "$2" | base64 -w0) | base64 -d)\""
END
chmod +x /run/bin/restricted
deploy() { moso cluster deploy atlas --ssh restricted --workers worker1.example "$@"; }
state() { worker 'find /etc/moso /etc/systemd/system /etc/passwd -type f -exec cksum {} + 2>&1; ls /var/lib'; }
stops() {
    local before said choice
    before=$(state)
    if said=$(deploy --queue CERN 2>&1); then fail "$1: a worker was installed"; fi
    for choice in "cannot isolate jobs" "allow user namespaces" "--owner USER" "--no-isolate"; do
        [[ $said == *"$choice"* ]] || fail "$1: no \"$choice\" in: $said"
    done
    [[ $(state) == "$before" ]] || fail "$1: the machine was changed"
}

says "with --queue" deploy || fail "a worker was installed without queues"
says "has no token" worker moso cluster install "$PWD/atlas/worker" || fail "a worker was installed without a token"
stops "a new machine"
says "jobs are not isolated" deploy --no-isolate || fail "the operator's consent does not count"
says "jobs are not isolated" deploy || fail "the consent is not kept"
worker grep -x MOSO_NO_ISOLATE=true /etc/moso/worker.env

# As the installer of 0.5 left such a machine.
worker "sed -i s/MOSO_NO_ISOLATE=true/MOSO_ISOLATE=false/ /etc/moso/worker.env"
stops "an upgrade"
says "jobs are isolated" moso cluster deploy atlas --workers worker1.example || fail "a repaired machine does not isolate"
! worker grep ISOLATE /etc/moso/worker.env || fail "the setting without effect is still there"
echo "the guide works"
