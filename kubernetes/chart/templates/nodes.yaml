{{- if not .Values.tokenSecret }}
{{- $name := .Release.Name }}
{{- $nodes := .Values.nodes }}

{{- $class := .Values.storageClass }}
{{- if and $class.name (or (eq $nodes.storageClassName $class.name) (and $class.default (not $nodes.storageClassName))) }}
{{- fail "the nodes cannot store their data in dfs itself: set nodes.storageClassName to another class" }}
{{- end }}

{{- $addresses := list }}
{{- range until (int $nodes.count) }}
{{- $addresses = append $addresses (include "dfs.address" (list $ (print $name "-" .))) }}
{{- end }}

{{- /* A pod that just vanished would take its copies and its vote with it. */}}
{{- range lookup "v1" "Secret" .Release.Namespace (print $name "-token") | dig "data" "members" "" | b64dec | splitList " " }}
{{- if and . (not (has . $addresses)) }}
{{- fail (printf "%s is a node of the cluster, and would be dropped. Move its data first: kubectl exec -n %s %s -- dfs node leave --data /var/lib/dfs" . $.Release.Namespace (splitList "." . | first)) }}
{{- end }}
{{- end }}

{{- $settings := "" }}
{{- range $key, $value := $nodes.settings }}
{{- $settings = printf "%s%s = %s\n" $settings $key (toJson $value) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "dfs.labels" (list $ "node") | nindent 4 }}
spec:
  replicas: {{ $nodes.count }}
  serviceName: {{ $name }}
  # No node is ready without a quorum, so they must start together. An upgrade still takes one at a time.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate} # the next pod stops only when the last one has been ready for:
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "dfs.labels" (list $ "node") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "dfs.labels" (list $ "node") | nindent 8 }}
      annotations: {{ toJson $nodes.podAnnotations }}
    spec:
      serviceAccountName: {{ $name }}
      {{- include "dfs.placement" (list $ $nodes) | nindent 6 }}
      {{- if $nodes.spread }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "dfs.labels" (list $ "node") | nindent 18 }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "dfs.labels" (list $ "node") | nindent 14 }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
      terminationGracePeriodSeconds: 60
      containers:
        - name: dfs
          {{- include "dfs.image" . | nindent 10 }}
          args:
            - member
            - --data=/var/lib/dfs
            - --listen=:7940
            - --advertise={{ include "dfs.address" (list $ "$(POD_NAME)") }}
            - --zone=$(ZONE)
            - --config=/etc/dfs/config
            - --secret-file=/etc/dfs/join/secret
            - --publish={{ $name }}-token
            - {{ print "--settings=" $settings | quote }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
          ports: [{name: dfs, containerPort: 7940}]
          readinessProbe:
            exec: {command: [dfs-csi, member, ready, --data=/var/lib/dfs]}
            periodSeconds: 5
            timeoutSeconds: 15
            failureThreshold: 1
          livenessProbe:
            exec: {command: [dfs-csi, member, alive, --data=/var/lib/dfs]}
            periodSeconds: 30
            timeoutSeconds: 15
            failureThreshold: 10
          resources: {{ toJson $nodes.resources }}
          {{- include "dfs.confined" . | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib} # the root of a volume belongs to root, so the node uses a directory in it
            - {name: config, mountPath: /etc/dfs/config, readOnly: true}
            - {name: join, mountPath: /etc/dfs/join, readOnly: true}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        - {name: join, secret: {secretName: {{ $nodes.joinSecret | default (print $name "-join") | quote }}}}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $nodes.storageClassName }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ quote $nodes.size }}}}
---
# Not part of the pods' template, so that the cluster grows without a restart.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
data:
  addresses: {{ join " " $addresses | quote }}
  hold: "{{ range $nodes.hold }}{{ include "dfs.address" (list $ (print $name "-" .)) }} {{ end }}"
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "dfs.labels" (list $ "node") | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # a node becomes ready by reaching the others
  selector: {{- include "dfs.labels" (list $ "node") | nindent 4 }}
  ports: [{name: dfs, port: 7940}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "dfs.labels" (list $ "node") | nindent 6 }}
---
# kubectl scale would skip the check above, and leave new pods off the list of addresses.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}-scale
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets/scale]
        resourceNames: [{{ $name }}]
  validations:
    - expression: request.namespace != {{ quote .Release.Namespace }}
      message: set the number of dfs nodes with helm upgrade --set nodes.count=N, or stop some with nodes.hold
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}-scale
spec: {policyName: {{ $name }}-scale, validationActions: [Deny]}
{{- if not $nodes.joinSecret }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-join
data:
  secret: {{ lookup "v1" "Secret" .Release.Namespace (print $name "-join") | dig "data" "secret" (randAlphaNum 40 | b64enc) }}
{{- end }}
---
# The nodes fill it. It is made here, because a right to create Secrets cannot be limited to one name.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-token
  annotations:
    helm.sh/resource-policy: keep # with the nodes' claims, since it says which nodes there are
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}-token], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
{{- end }}
