# Generated from deploy/helm/corelog by deploy/helm/render. Do not edit.
# A broker is ready only when all its replicas are in sync, so the next eviction waits for that.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: corelog-broker
  labels: {app: "corelog", part: broker}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: "corelog", part: broker}}
---
# The bootstrap service for clients.
apiVersion: v1
kind: Service
metadata:
  name: corelog
  labels: {app: "corelog", part: broker}
spec:
  selector: {app: "corelog", part: broker}
  ports:
    - {name: kafka, port: 9092}
---
# Gives each broker a stable DNS name for clients and other brokers.
apiVersion: v1
kind: Service
metadata:
  name: corelog-brokers
  labels: {app: "corelog", part: broker}
spec:
  clusterIP: None
  # A broker becomes ready by replicating from the others, so its name must resolve before then.
  publishNotReadyAddresses: true
  selector: {app: "corelog", part: broker}
  ports:
    - {name: kafka, port: 9092}
    - {name: native, port: 9192}
    - {name: admin, port: 9644}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: corelog-broker
  labels: {app: "corelog", part: broker}
spec:
  serviceName: corelog-brokers
  replicas: 3
  ordinals: {start: 1}
  # After a full outage, a broker may need another one to be running before it can become ready.
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: "corelog", part: broker}}
  template:
    metadata:
      labels: {app: "corelog", part: broker}
    spec:
      # Leadership transfer during controlled shutdown takes a few seconds.
      terminationGracePeriodSeconds: 60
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
          labelSelector: {matchLabels: {app: "corelog", part: broker}}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: "corelog", part: broker}}
      containers:
        - name: broker
          # The advertised address includes the namespace, so that it resolves in other namespaces.
          args:
            - broker
            - --id=$(POD)
            - --coordinators=corelog-coordinator-1.corelog-coordinators:9292,corelog-coordinator-2.corelog-coordinators:9292,corelog-coordinator-3.corelog-coordinators:9292
            - --advertise=$(POD).corelog-brokers.$(NAMESPACE).svc:9092
            # Empty (no rack) before Kubernetes 1.35 and on nodes without a zone label.
            - --rack=$(ZONE)
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
          ports:
            - {name: kafka, containerPort: 9092}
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
          image: corelog:latest
          imagePullPolicy: IfNotPresent
          resources:
            limits:
              cpu: "1"
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/corelog}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 100Gi}}
