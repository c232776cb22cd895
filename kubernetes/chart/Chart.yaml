apiVersion: v2
name: dfs
description: Shared volumes with history, from an existing dfs cluster or from nodes of its own
version: 0.1.0
# The requirement is that of the sidecars.
kubeVersion: ">=1.34.0-0"
