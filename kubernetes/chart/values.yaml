# The image of dfs, in a registry of yours. The repository is required. So is the tag, except in the chart of a release.
image:
  repository: ""
  tag: "" # a string; use --set-string for one of digits
  pullPolicy: IfNotPresent
  pullSecrets: [] # names of Secrets

# To use an existing cluster, name a Secret whose key "token" has the output of `dfs token create --issuer`.
# The chart then runs no nodes.
tokenSecret: ""

nodes:
  count: 3
  # Each node has a claim of its own. Kubernetes does not let these two change later.
  storageClassName: "" # the default class; fast local disks are best
  size: 100Gi
  # Keys of node.toml; see docs/configuration.md. A change restarts the nodes one by one. The keys cluster,
  # shards and replicas count only when the cluster is founded.
  settings: {}
  # One node on each machine. Without that, the loss of a machine can take all copies.
  spread: true
  # Pods that run without their node, by ordinal, so that commands such as `dfs node recover` can be used.
  hold: []
  # A Secret whose key "secret" has at least 16 random bytes, which admit a pod to the cluster. By default the
  # chart makes one. Tools that render the chart without access to Kubernetes would change it every time.
  # After a change, restart the StatefulSet.
  joinSecret: ""
  resources:
    requests: {cpu: 100m, memory: 512Mi}
  nodeSelector: {}
  tolerations: []
  priorityClassName: system-cluster-critical
  podAnnotations: {}

storageClass:
  name: dfs # "" for none
  default: false
  reclaimPolicy: Delete
  parameters: {} # retention, history, historyBudget
  mountOptions: []

# Made if the cluster has the API of VolumeSnapshots.
snapshotClass:
  name: dfs # "" for none
  deletionPolicy: Delete

controller:
  resources:
    requests: {cpu: 10m, memory: 128Mi}
  nodeSelector: {}
  tolerations: []
  priorityClassName: system-cluster-critical

# The node plugin, on each machine whose pods may use volumes.
plugin:
  kubeletDir: /var/lib/kubelet
  stateDir: /var/lib/dfs-csi # on the machine; programs must be able to run from it
  resources:
    requests: {cpu: 10m, memory: 64Mi}
  nodeSelector: {}
  tolerations: [{operator: Exists}]
  priorityClassName: system-node-critical

sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
  attacher: registry.k8s.io/sig-storage/csi-attacher:v4.13.1
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.18.0
  resources:
    requests: {cpu: 10m, memory: 32Mi}

clusterDomain: cluster.local
