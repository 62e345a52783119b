{{- /* Refuses what would leave pods that never become ready, or cost the cluster its majority. */}}
{{- $name := include "moso.name" $ }}
{{- $count := int .Values.node.count }}

{{- /* A pod's label holds the name and 11 more characters. Cutting the name would break those in the certificates. */}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) }}
{{- fail (printf "the name %q is part of host names: give the release, or fullnameOverride, up to 52 small letters, digits and '-', beginning with a letter" $name) }}
{{- end }}

{{- range $key, $value := .Values.node.config }}
{{- if has $key (list "cluster" "node" "members" "join" "shards" "replicas" "config" "data" "insecure" "tls_cert" "tls_key") }}
{{- fail (printf "node.config.%s cannot be set: it comes from the chart or from `moso cluster init`" $key) }}
{{- end }}
{{- with get (dict "api" "7400" "peer" "7401" "http" "7402") $key }}
{{- if not (hasSuffix (print ":" .) (toString $value)) }}
{{- fail (printf "node.config.%s is %v, but its port must stay %s, as in the nodes' addresses" $key $value .) }}
{{- end }}
{{- end }}
{{- end }}

{{- if and .Values.worker.count (not .Values.worker.owner) (not .Values.worker.isolation) }}
{{- fail "jobs that share a worker can read each other's files and its token: set worker.owner=USER to serve one user, worker.isolation=sandbox to isolate jobs, or worker.isolation=none if all users trust each other" }}
{{- end }}
{{- if and .Values.worker.count (eq (toString .Values.worker.isolation) "sandbox") (not .Values.worker.image) }}
{{- fail "worker.isolation=sandbox needs a worker.image that contains bubblewrap" }}
{{- end }}

{{- /* The rest needs the API server, so `helm template` leaves it out. */}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and $running (lt $count (int (dig "spec" "replicas" 0 $running))) (ne $count (int .Values.node.shrinkTo)) }}
{{- fail (printf "node.count is %d, but there are %d pods, whose nodes may hold replicas: remove the last ones with `moso cluster remove-node`, then also set node.shrinkTo=%d" $count (int $running.spec.replicas) $count) }}
{{- end }}

{{- /* A rolling update would stop at its first pod, which exits while the others run. The chart's label stands in for a tag that is no version. */}}
{{- if and $running (dig "status" "replicas" 0 $running) }}
{{- $before := (first $running.spec.template.spec.containers).image }}
{{- $after := include "moso.image" $ }}
{{- $incompatible := ":v?0\\.[1-5]\\.[^/]*$" }}
{{- $chart := dig "metadata" "labels" "helm.sh/chart" "" $running | replace "moso-" ":" }}
{{- if and (or (regexMatch $incompatible $before) (regexMatch $incompatible $chart)) (ne $before $after) (not (regexMatch $incompatible $after)) }}
{{- fail (printf "the nodes run %s, and must all stop once to leave 0.5 or earlier: run `kubectl --namespace %s delete statefulset %s --cascade=foreground`, which keeps the volumes, then repeat this upgrade" $before .Release.Namespace $name) }}
{{- end }}
{{- end }}

{{- with (lookup "v1" "Secret" .Release.Namespace (print $name "-nodes")).data }}
{{- $files := . }}
{{- if and $.Values.worker.count (not (lookup "v1" "Secret" $.Release.Namespace (print $name "-worker"))) }}
{{- fail (printf "the workers have no token: write one to %s/worker/worker.token with `moso token create`, and apply the Secrets again" $name) }}
{{- end }}
{{- range $number := untilStep 1 (add1 $count | int) 1 }}
{{- $pod := printf "%s-%d" $name $number }}
{{- $host := get $files (print $pod ".host") | b64dec }}
{{- $expected := printf "%s.%s.%s.svc" $pod $name $.Release.Namespace }}
{{- if not $host }}
{{- fail (printf "node.count is %d, but the Secret %s-nodes has no host for the pod %s: add %s to the cluster's folder and apply the Secrets again" $count $name $pod $expected) }}
{{- end }}
{{- if not (or $.Values.node.loadBalancers.enabled (hasPrefix (print $expected ".") (print $host "."))) }}
{{- fail (printf "the host of the pod %s is %s, but Kubernetes calls it %s: give `moso cluster init` such names, or set node.loadBalancers.enabled" $pod $host $expected) }}
{{- end }}
{{- end }}
{{- $next := printf "%s-%d" $name (add1 $count) }}
{{- if and $.Release.IsInstall (hasKey $files (print $next ".host")) (ne $count (int $.Values.node.shrinkTo)) }}
{{- fail (printf "node.count is %d, but the Secret %s-nodes also has a host for the pod %s: raise node.count, or if that node was removed, set node.shrinkTo=%d" $count $name $next $count) }}
{{- end }}
{{- end }}
