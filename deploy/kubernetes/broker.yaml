# Generated from deploy/helm/corelog by deploy/helm/render. Do not edit.
# The bootstrap service for clients.
apiVersion: v1
kind: Service
metadata:
  name: corelog
  labels: {app: "corelog"}
spec:
  selector: {app: "corelog"}
  ports:
    - {name: kafka, port: 9092}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: corelog
  labels: {app: "corelog"}
spec:
  serviceName: corelog
  selector: {matchLabels: {app: "corelog"}}
  template:
    metadata:
      labels: {app: "corelog"}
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
      containers:
        - name: broker
          # The advertised address includes the namespace, so that it resolves in other namespaces.
          args:
            - dev
            - --advertise=corelog.$(NAMESPACE).svc:9092
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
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
              memory: 1Gi
            requests:
              cpu: "1"
              memory: 1Gi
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
        resources: {requests: {storage: 10Gi}}
