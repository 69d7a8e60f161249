{{/* The prefix of all object names. A pod's name must leave space for a revision hash in a label. */}}
{{- define "corelog.name" -}}
{{- if gt (len .Release.Name) 40 }}{{ fail "the release name must have at most 40 characters" }}{{ end -}}
{{ .Release.Name }}
{{- end }}

{{/* The name of the brokers' StatefulSet. */}}
{{- define "corelog.brokerSet" -}}
{{ include "corelog.name" . }}{{ if eq .Values.mode "cluster" }}-broker{{ end }}
{{- end }}

{{- define "corelog.brokerLabels" -}}
{app: {{ include "corelog.name" . | quote }}{{ if eq .Values.mode "cluster" }}, part: broker{{ end }}}
{{- end }}

{{- define "corelog.coordinatorLabels" -}}
{app: {{ include "corelog.name" . | quote }}, part: coordinator}
{{- end }}

{{/* The coordinators' addresses. Takes (list ROOT WITH_IDS); with ids, each is ID@HOST:PORT. */}}
{{- define "corelog.coordinators" -}}
{{- $name := include "corelog.name" (first .) }}{{ $withIds := last . }}
{{- range $index := until (int (first .).Values.coordinator.replicas) }}
{{- if $index }},{{ end }}{{ if $withIds }}{{ add1 $index }}@{{ end }}
{{- $name }}-coordinator-{{ add1 $index }}.{{ $name }}-coordinators:9292
{{- end }}
{{- end }}

{{/* The brokers' ports for clients, as list items. Takes (list ROOT KEY_OF_THE_NUMBER). */}}
{{- define "corelog.clientPorts" -}}
{{- $broker := (first .).Values.broker }}{{ $key := last . -}}
- {name: kafka, {{ $key }}: 9092}
{{- if $broker.registry }}
- {name: registry, {{ $key }}: 8081}
{{- end }}
{{- range $broker.ports }}
- {name: {{ .name | quote }}, {{ $key }}: {{ .port }}}
{{- end }}
{{- end }}

{{- define "corelog.brokerConfig" -}}
dir = "/var/lib/corelog"
kafka = "0.0.0.0:9092"
native = "0.0.0.0:9192"
admin = "0.0.0.0:9644"
{{ .Values.broker.config }}
{{- end }}

{{- define "corelog.coordinatorConfig" -}}
{{- with .Values.coordinator.config }}{{ . }}
{{ end -}}
[defaults]
{{- range $key, $value := .Values.coordinator.defaults }}
{{ toJson $key }} = {{ toJson $value }}
{{- end }}
{{- end }}

{{/*
The following templates take a dictionary: "root" is the chart's context, "node" is .Values.broker
or .Values.coordinator, "labels" selects the pods, "set" is the name of the StatefulSet and of its
ConfigMap, and "config" is the text of the configuration file, if there is one.
*/}}

{{- define "corelog.podMetadata" -}}
labels: {{ .labels }}
{{- if or .config .node.podAnnotations }}
annotations:
  {{- with .config }}
  # A changed configuration restarts the pods, one at a time.
  checksum/config: {{ sha256sum . | quote }}
  {{- end }}
  {{- with .node.podAnnotations }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "corelog.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    {{- toYaml .root.Values.seccompProfile | nindent 4 }}
{{- if eq .root.Values.mode "cluster" }}
# At most one pod per node, if there are enough nodes.
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: DoNotSchedule
    labelSelector: {matchLabels: {{ .labels }}}
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: {matchLabels: {{ .labels }}}
{{- end }}
{{- range $key, $value := set (pick .node "nodeSelector" "tolerations" "affinity") "imagePullSecrets" .root.Values.image.pullSecrets }}
{{- with $value }}
{{ $key }}:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- if or .config .node.secret }}
volumes:
  {{- if .config }}
  - name: config
    configMap: {name: {{ .set }}}
  {{- end }}
  {{- with .node.secret }}
  - name: secret
    secret: {secretName: {{ quote . }}, defaultMode: 0440}
  {{- end }}
{{- end }}
{{- end }}

{{/* Also needs "configDir", the directory of the configuration file. */}}
{{- define "corelog.container" -}}
{{- with .root -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}
{{- with .node.resources }}
resources:
  {{- toYaml . | nindent 2 }}
{{- end }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
volumeMounts:
  - {name: data, mountPath: /var/lib/corelog}
  {{- range $index, $_ := .node.extraVolumes }}
  - {name: data-{{ add1 $index }}, mountPath: /var/lib/corelog-{{ add1 $index }}}
  {{- end }}
  {{- if .config }}
  - {name: config, mountPath: {{ .configDir }}, readOnly: true}
  {{- end }}
  {{- if .node.secret }}
  - {name: secret, mountPath: /etc/corelog-secret, readOnly: true}
  {{- end }}
{{- end }}

{{- define "corelog.claims" -}}
volumeClaimTemplates:
  {{- range $index, $_ := prepend (default list .node.extraVolumes) .node.storage }}
  - metadata: {name: data{{ if $index }}-{{ $index }}{{ end }}}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: {{ .size }}}}
      {{- with .className }}
      storageClassName: {{ quote . }}
      {{- end }}
  {{- end }}
{{- end }}
