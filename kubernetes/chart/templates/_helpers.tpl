{{/* The labels that select the pods of a component. The argument is (list $ COMPONENT). */}}
{{- define "dfs.labels" -}}
app.kubernetes.io/name: dfs
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "dfs.image" -}}
{{- $hint := "push the image of dfs to your registry, and set image.repository and image.tag" -}}
image: "{{ required $hint .Values.image.repository }}:{{ required $hint (.Values.image.tag | default .Chart.AppVersion) }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* Where the pods of a component run. The argument is (list $ VALUES). */}}
{{- define "dfs.placement" -}}
{{- $values := last . -}}
nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") $values.nodeSelector | toJson }}
tolerations: {{ toJson $values.tolerations }}
priorityClassName: {{ quote $values.priorityClassName }}
{{- with (first .).Values.image.pullSecrets }}
imagePullSecrets:
{{- range . }}
  - name: {{ quote . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "dfs.confined" -}}
securityContext:
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
  readOnlyRootFilesystem: true
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* The fields that all sidecars have. The argument is (list $ NAME). */}}
{{- define "dfs.sidecar" -}}
{{- $values := (first .).Values -}}
name: {{ last . }}
image: {{ get $values.sidecars (last .) | quote }}
resources: {{ toJson $values.sidecars.resources }}
{{ include "dfs.confined" . }}
{{- end }}

{{/* The driver's token. Naming the key makes a pod wait until the nodes have published it. */}}
{{- define "dfs.tokenVolume" -}}
name: token
secret:
  secretName: {{ .Values.tokenSecret | default (print .Release.Name "-token") | quote }}
  items: [{key: token, path: token, mode: 0400}]
{{- end }}

{{/* The address of a node. The argument is (list $ POD). */}}
{{- define "dfs.address" -}}
{{- $ := first . -}}
{{ last . }}.{{ $.Release.Name }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}:7940
{{- end }}

{{/* Not empty if the cluster has the API of VolumeSnapshots. */}}
{{- define "dfs.snapshots" -}}
{{- if .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}true{{ end }}
{{- end }}
