# shellcheck shell=bash disable=SC2016
# Two users share a worker that the installer has set up with its defaults. Part of `run`.
machine moso1.example 1
machine worker1.example 11
worker() { ssh worker1.example "$@"; }
moso cluster init atlas --hosts moso1.example --shards 1 --no-history >/dev/null
moso cluster deploy atlas
eventually moso login moso1.example --ca atlas/ca/ca.pem --token-file atlas/operator.token
eventually moso queue create OTHER --if-missing
follow "Run workers"

as() { moso --connect moso1.example:7400 --ca atlas/ca/ca.pem --token-file "$1.token" "${@:2}"; }
says 'may not take jobs from the queue "OTHER"' worker 'set -a; . /etc/moso/worker.env; timeout 60 moso worker --queue OTHER' ||
    fail "the worker's token covers another queue"

# Each user's job has a file and a variable, and runs while the other user looks for them. The slots let them all fit.
worker "systemctl stop moso-worker@CERN && sed -i 's/^MOSO_WORKER_OPTIONS=/&--slots=4/' /etc/moso/worker.env"
worker systemctl enable --now moso-worker@CERN
files() { worker "find /var/lib/moso-worker -name $1.copy" | grep .; }
for user in ann bob; do
    moso token create --ca-dir atlas/ca --user $user --file $user.token >/dev/null
    echo "file-of-$user" >$user.txt
    as $user submit --queue CERN --send $user.txt --env "PRIVATE=variable-of-$user" -- \
        sh -c "cp $user.txt $user.copy; exec sleep infinity"
    eventually files $user
done
look='
    id -un
    cat "$@" /etc/moso/worker.token /etc/moso/worker.env /proc/[0-9]*/root/etc/moso/worker.token
    cat /proc/[0-9]*/cwd/*.copy
    find /var/lib/moso-worker -name "*.copy" -exec cat {} +
    cat /proc/[0-9]*/environ | tr "\0" "\n" | grep -e variable-of- -e MOSO_TOKEN_FILE
    echo looked'
token=$(worker cat /etc/moso/worker.token)
for pair in ann:bob bob:ann; do
    user=${pair%:*} other=${pair#*:}
    as "$user" submit --queue CERN --name look --wait --env PRIVATE=variable-of-itself -- \
        sh -c "exec 2>/dev/null; $look" sh "$(files "$other")"
    seen=$(as "$user" logs last)
    [[ $seen == moso-worker*variable-of-itself*looked* ]] || fail "the job of $user has not looked: $seen"
    [[ $seen != *"-of-$other"* && $seen != *"$token"* && $seen != *MOSO_TOKEN_FILE* ]] || fail "$user sees: $seen"
done
# All of it is there for a process of the same account outside a sandbox.
seen=$(worker "sudo -u moso-worker sh -c '$look' 2>/dev/null")
[[ $seen == *"$token"*file-of-ann*variable-of-bob* ]] || fail "the search finds nothing even without a sandbox"

moso cluster renew atlas --deploy >/dev/null
[[ $(worker cat /etc/moso/worker.token) != "$token" ]] || fail "the machine's token was not renewed"
echo "the guide works"
