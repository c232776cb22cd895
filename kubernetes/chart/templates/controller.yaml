{{- $name := print .Release.Name "-controller" -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- include "dfs.labels" (list $ "controller") | nindent 4 }}
spec:
  # Mounted volumes do not need the controller, so one is enough.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "dfs.labels" (list $ "controller") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "dfs.labels" (list $ "controller") | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      securityContext: {seLinuxOptions: {type: spc_t}} # so that sidecars may use the socket of a privileged container
      {{- include "dfs.placement" (list $ .Values.controller) | nindent 6 }}
      containers:
        - name: dfs
          {{- include "dfs.image" . | nindent 10 }}
          args:
            - controller
            - --endpoint=unix:///csi/csi.sock
            - --token-file=/etc/dfs/token
            - --state=/var/lib/dfs-csi
          resources: {{ toJson .Values.controller.resources }}
          securityContext: {privileged: true} # for its own FUSE mount
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: state, mountPath: /var/lib/dfs-csi}
            - {name: token, mountPath: /etc/dfs, readOnly: true}
        - {{- include "dfs.sidecar" (list $ "provisioner") | nindent 10 }}
          args: [--csi-address=/csi/csi.sock, --timeout=60s, --retry-interval-max=1m, --extra-create-metadata]
          volumeMounts: [{name: socket, mountPath: /csi}]
        - {{- include "dfs.sidecar" (list $ "attacher") | nindent 10 }}
          args: [--csi-address=/csi/csi.sock, --timeout=60s, --retry-interval-max=1m]
          volumeMounts: [{name: socket, mountPath: /csi}]
        - {{- include "dfs.sidecar" (list $ "resizer") | nindent 10 }}
          args: [--csi-address=/csi/csi.sock, --timeout=60s, --retry-interval-max=1m, --handle-volume-inuse-error=false]
          volumeMounts: [{name: socket, mountPath: /csi}]
        {{- if include "dfs.snapshots" . }}
        - {{- include "dfs.sidecar" (list $ "snapshotter") | nindent 10 }}
          args: [--csi-address=/csi/csi.sock, --timeout=60s, --retry-interval-max=1m, --feature-gates=CSIVolumeGroupSnapshot=false]
          volumeMounts: [{name: socket, mountPath: /csi}]
        {{- end }}
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: state, emptyDir: {}}
        - {{- include "dfs.tokenVolume" . | nindent 10 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch]}
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [get, list, watch, patch]}
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments/status], verbs: [patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [get, list, watch, update]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotclasses], verbs: [get, list, watch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
