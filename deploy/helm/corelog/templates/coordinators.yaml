{{- if eq .Values.mode "cluster" }}
{{- $name := include "corelog.name" . }}
{{- $set := printf "%s-coordinator" $name }}
{{- $labels := include "corelog.coordinatorLabels" . }}
{{- $coordinator := .Values.coordinator }}
{{- $config := include "corelog.coordinatorConfig" . }}
{{- $context := dict "root" . "node" $coordinator "labels" $labels "set" $set "config" $config "configDir" "/etc/corelog-coordinator" }}
{{- $factor := int (get $coordinator.defaults "default.replication.factor" | default 1) }}
{{- if gt $factor (int .Values.broker.replicas) }}
{{- fail "default.replication.factor in coordinator.defaults exceeds broker.replicas, so no topic could be created" }}
{{- end }}
{{- if gt (int (get $coordinator.defaults "min.insync.replicas")) $factor }}
{{- fail "min.insync.replicas in coordinator.defaults exceeds default.replication.factor" }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $set }}
{{- if and .spec.replicas (ne (int .spec.replicas) (int $coordinator.replicas)) }}
{{- fail "coordinator.replicas cannot change after the installation, because it determines the quorum" }}
{{- end }}
{{- end -}}
# The Raft quorum that manages cluster metadata. It needs a majority of the coordinators.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-coordinators
  labels: {{ $labels }}
spec:
  clusterIP: None
  # The coordinators must resolve each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - {name: native, port: 9292}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $set }}
  labels: {{ $labels }}
data:
  coordinator.toml: |
    {{- $config | nindent 4 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $set }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {{ $labels }}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $set }}
  labels: {{ $labels }}
spec:
  serviceName: {{ $name }}-coordinators
  replicas: {{ $coordinator.replicas }}
  # Quorum ids start at 1.
  ordinals: {start: 1}
  # A single coordinator cannot form a quorum, so start them all at once.
  podManagementPolicy: Parallel
  # In a rolling update, let a restarted coordinator catch up before the next one stops.
  minReadySeconds: 10
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata:
      {{- include "corelog.podMetadata" $context | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: 30
      {{- include "corelog.pod" $context | nindent 6 }}
      containers:
        - name: coordinator
          args:
            - coordinator
            - --id=$(POD)
            - --dir=/var/lib/corelog
            - --config=/etc/corelog-coordinator/coordinator.toml
            - --listen=0.0.0.0:9292
            - --admin=0.0.0.0:9645
            - --quorum={{ include "corelog.coordinators" (list . true) }}
            {{- with $coordinator.args }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- with $coordinator.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: native, containerPort: 9292}
            - {name: admin, containerPort: 9645}
          # The port is open with or without a quorum, so a network partition causes no restarts.
          startupProbe:
            tcpSocket: {port: native}
            periodSeconds: 1
            failureThreshold: 1000000
          readinessProbe:
            tcpSocket: {port: native}
            periodSeconds: 5
          livenessProbe:
            tcpSocket: {port: native}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          {{- include "corelog.container" $context | nindent 10 }}
  {{- include "corelog.claims" $context | nindent 2 }}
{{- end }}
