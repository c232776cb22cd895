apiVersion: v2
name: dfs
description: Shared volumes with history, from an existing dfs cluster or from nodes of its own
# make dist sets the version and the appVersion of a release.
version: 0.0.0
# The requirement is that of the sidecars.
kubeVersion: ">=1.34.0-0"
