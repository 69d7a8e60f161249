# Generated from deploy/helm/corelog by deploy/helm/render. Do not edit.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: corelog-coordinator
  labels: {app: "corelog", part: coordinator}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: "corelog", part: coordinator}}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: corelog-coordinator
  labels: {app: "corelog", part: coordinator}
data:
  coordinator.toml: |
    [defaults]
    "default.replication.factor" = 3
    "min.insync.replicas" = 2
---
# The Raft quorum that manages cluster metadata. It needs a majority of the coordinators.
apiVersion: v1
kind: Service
metadata:
  name: corelog-coordinators
  labels: {app: "corelog", part: coordinator}
spec:
  clusterIP: None
  # The coordinators must resolve each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app: "corelog", part: coordinator}
  ports:
    - {name: native, port: 9292}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: corelog-coordinator
  labels: {app: "corelog", part: coordinator}
spec:
  serviceName: corelog-coordinators
  replicas: 3
  # Quorum ids start at 1.
  ordinals: {start: 1}
  # A single coordinator cannot form a quorum, so start them all at once.
  podManagementPolicy: Parallel
  # In a rolling update, let a restarted coordinator catch up before the next one stops.
  minReadySeconds: 10
  selector: {matchLabels: {app: "corelog", part: coordinator}}
  template:
    metadata:
      labels: {app: "corelog", part: coordinator}
      annotations:
        # A changed configuration restarts the pods, one at a time.
        checksum/config: "60d345031cbfc02ae77c5ccf51e854384f4a309437b4e8225b354a3b09cfb8c1"
    spec:
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # At most one pod per node, if there are enough nodes.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector: {matchLabels: {app: "corelog", part: coordinator}}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: "corelog", part: coordinator}}
      volumes:
        - name: config
          configMap: {name: corelog-coordinator}
      containers:
        - name: coordinator
          args:
            - coordinator
            - --id=$(POD)
            - --dir=/var/lib/corelog
            - --config=/etc/corelog-coordinator/coordinator.toml
            - --listen=0.0.0.0:9292
            - --admin=0.0.0.0:9645
            - --quorum=1@corelog-coordinator-1.corelog-coordinators:9292,2@corelog-coordinator-2.corelog-coordinators:9292,3@corelog-coordinator-3.corelog-coordinators:9292
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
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
          image: corelog:latest
          imagePullPolicy: IfNotPresent
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 250m
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/corelog}
            - {name: config, mountPath: /etc/corelog-coordinator, readOnly: true}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 5Gi}}
