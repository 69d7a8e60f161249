{{- $name := include "corelog.name" . }}
{{- $set := include "corelog.brokerSet" . }}
{{- $labels := include "corelog.brokerLabels" . }}
{{- $broker := .Values.broker }}
{{- $isCluster := eq .Values.mode "cluster" }}
{{- $config := empty $broker.config | ternary "" (include "corelog.brokerConfig" .) }}
{{- $context := dict "root" . "node" $broker "labels" $labels "set" $set "config" $config "configDir" "/etc/corelog" -}}
# The bootstrap service for clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  selector: {{ $labels }}
  ports:
    {{- include "corelog.clientPorts" (list . "port") | nindent 4 }}
{{- if $isCluster }}
---
# Gives each broker a stable DNS name for clients and other brokers.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-brokers
  labels: {{ $labels }}
spec:
  clusterIP: None
  # A broker becomes ready by replicating from the others, so its name must resolve before then.
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    {{- include "corelog.clientPorts" (list . "port") | nindent 4 }}
    - {name: native, port: 9192}
    - {name: admin, port: 9644}
---
# A broker is ready only when all its replicas are in sync, so the next eviction waits for that.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $set }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {{ $labels }}}
{{- end }}
{{- if $config }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $set }}
  labels: {{ $labels }}
data:
  broker.toml: |
    {{- trim $config | nindent 4 }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $set }}
  labels: {{ $labels }}
spec:
  {{- if $isCluster }}
  serviceName: {{ $name }}-brokers
  replicas: {{ $broker.replicas }}
  ordinals: {start: 1}
  # After a full outage, a broker may need another one to be running before it can become ready.
  podManagementPolicy: Parallel
  {{- else }}
  serviceName: {{ $name }}
  {{- end }}
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata:
      {{- include "corelog.podMetadata" $context | nindent 6 }}
    spec:
      # Leadership transfer during controlled shutdown takes a few seconds.
      terminationGracePeriodSeconds: 60
      {{- include "corelog.pod" $context | nindent 6 }}
      containers:
        - name: broker
          # The advertised address includes the namespace, so that it resolves in other namespaces.
          args:
            {{- if $isCluster }}
            - broker
            - --id=$(POD)
            - --coordinators={{ include "corelog.coordinators" (list . false) }}
            - --advertise=$(POD).{{ $name }}-brokers.$(NAMESPACE).svc:9092
            # Empty (no rack) before Kubernetes 1.35 and on nodes without a zone label.
            - --rack=$(ZONE)
            {{- else }}
            - dev
            - --advertise={{ $name }}.$(NAMESPACE).svc:9092
            {{- end }}
            {{- if $broker.registry }}
            - --registry=0.0.0.0:8081
            {{- end }}
            {{- with $broker.extraVolumes }}
            - --log-dirs=/var/lib/corelog{{ range $index, $_ := . }},/var/lib/corelog-{{ add1 $index }}{{ end }}
            {{- end }}
            {{- with $broker.args }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            {{- if $isCluster }}
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            {{- with $broker.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            {{- include "corelog.clientPorts" (list . "containerPort") | nindent 12 }}
            - {name: native, containerPort: 9192}
            - {name: admin, containerPort: 9644}
          # Startup has no time limit: a broker waits for the coordinators and replays its journal.
          startupProbe:
            httpGet: {path: /health/live, port: admin}
            periodSeconds: 1
            failureThreshold: 1000000
          readinessProbe:
            httpGet: {path: /health/ready, port: admin}
            periodSeconds: 5
            timeoutSeconds: 5
          # Checks only that the event loops run, so a network partition causes no restarts.
          livenessProbe:
            httpGet: {path: /health/live, port: admin}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          {{- include "corelog.container" $context | nindent 10 }}
  {{- include "corelog.claims" $context | nindent 2 }}
