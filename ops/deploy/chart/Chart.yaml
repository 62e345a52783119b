apiVersion: v2
name: moso
description: A replicated workload manager, with optional workers and pages
version: 0.6.0
appVersion: 0.6.0
# Pods are numbered from 1, as nodes are. The suffix admits providers' versions, such as 1.31.2-gke.1.
kubeVersion: ">=1.27.0-0"
