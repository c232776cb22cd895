{{- $kubelet := .Values.plugin.kubeletDir -}}
{{- $state := .Values.plugin.stateDir -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-plugin
  labels: {{- include "dfs.labels" (list $ "plugin") | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "dfs.labels" (list $ "plugin") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "dfs.labels" (list $ "plugin") | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      securityContext: {seLinuxOptions: {type: spc_t}} # so that sidecars may use the socket of a privileged container
      # The process that serves the mounts outlives this pod, so it uses the machine's namespaces.
      hostPID: true
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- include "dfs.placement" (list $ .Values.plugin) | nindent 6 }}
      containers:
        - name: dfs
          {{- include "dfs.image" . | nindent 10 }}
          args:
            - node
            - --endpoint=unix:///csi/csi.sock
            - --token-file=/etc/dfs/token
            - --machine=$(NODE_NAME)
            - --state={{ $state }}
            - --on-host
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          resources: {{ toJson .Values.plugin.resources }}
          securityContext: {privileged: true}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: kubelet, mountPath: {{ quote $kubelet }}, mountPropagation: Bidirectional}
            - {name: state, mountPath: {{ quote $state }}}
            - {name: token, mountPath: /etc/dfs, readOnly: true}
        - {{- include "dfs.sidecar" (list $ "registrar") | nindent 10 }}
          args:
            - --csi-address=/csi/csi.sock
            - --kubelet-registration-path={{ $kubelet }}/plugins/csi.dfs/csi.sock
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: registration, mountPath: /registration}
      volumes:
        - {name: socket, hostPath: {path: "{{ $kubelet }}/plugins/csi.dfs", type: DirectoryOrCreate}}
        - {name: registration, hostPath: {path: "{{ $kubelet }}/plugins_registry", type: Directory}}
        - {name: kubelet, hostPath: {path: {{ quote $kubelet }}, type: Directory}}
        - {name: state, hostPath: {path: {{ quote $state }}, type: DirectoryOrCreate}}
        - {{- include "dfs.tokenVolume" . | nindent 10 }}
