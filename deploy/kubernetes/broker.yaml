# A standalone broker with a persistent volume: kubectl apply -f deploy/kubernetes/broker.yaml
apiVersion: v1
kind: Service
metadata: {name: corelog}
spec:
  selector: {app: corelog}
  ports: [{name: kafka, port: 9092}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: corelog}
spec:
  serviceName: corelog
  selector: {matchLabels: {app: corelog}}
  template:
    metadata: {labels: {app: corelog}}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: corelog
          image: corelog:latest
          imagePullPolicy: IfNotPresent
          # The advertised address includes the namespace, so that it resolves in other namespaces.
          args: [dev, --advertise, corelog.$(NAMESPACE).svc:9092]
          env: [{name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}]
          ports: [{name: kafka, containerPort: 9092}, {name: admin, containerPort: 9644}]
          # Startup has no time limit, because restarting a recovering broker only delays it.
          startupProbe: {httpGet: {path: /health/live, port: admin}, periodSeconds: 1, failureThreshold: 1000000}
          readinessProbe: {httpGet: {path: /health/ready, port: admin}, periodSeconds: 5, timeoutSeconds: 5}
          livenessProbe: {httpGet: {path: /health/live, port: admin}, timeoutSeconds: 10, failureThreshold: 6}
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {cpu: "1", memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: data, mountPath: /var/lib/corelog}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
