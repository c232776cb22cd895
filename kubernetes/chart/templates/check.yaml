{{- if not .Values.tokenSecret }}
# Helm runs this before it changes anything, and stops if the image cannot open the data of the nodes. A rollback runs the
# Job of the revision that it returns to. An installation may find the claims of an earlier one.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-check
  labels: {{- include "dfs.labels" (list $ "check") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{- include "dfs.labels" (list $ "check") | nindent 8 }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      {{- /* The quota for the priority of the nodes may not exist yet. */}}
      {{- include "dfs.placement" (list $ (pick .Values.nodes "nodeSelector" "tolerations" | merge (dict "priorityClassName" ""))) | nindent 6 }}
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532}
      containers:
        - name: dfs
          {{- include "dfs.image" . | nindent 10 }}
          args: [member, check, /etc/dfs/published]
          resources: {{ toJson .Values.sidecars.resources }}
          {{- include "dfs.confined" . | nindent 10 }}
          volumeMounts: [{name: published, mountPath: /etc/dfs/published, readOnly: true}]
      volumes:
        - {name: published, secret: {secretName: {{ .Release.Name }}-token, optional: true}}
{{- end }}
