apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.dfs
spec:
  attachRequired: true
  podInfoOnMount: false
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
{{- with .Values.storageClass }}
{{- if .name }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ quote .name }}
  annotations:
    storageclass.kubernetes.io/is-default-class: {{ quote .default }}
provisioner: csi.dfs
allowVolumeExpansion: true
reclaimPolicy: {{ .reclaimPolicy }}
{{- with .parameters }}
parameters: {{ toJson . }}
{{- end }}
{{- with .mountOptions }}
mountOptions: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}
{{- if and .Values.snapshotClass.name (include "dfs.snapshots" .) }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ quote .Values.snapshotClass.name }}
  annotations:
    snapshot.storage.kubernetes.io/is-default-class: "true" # among the classes of this driver
driver: csi.dfs
deletionPolicy: {{ .Values.snapshotClass.deletionPolicy }}
{{- end }}
