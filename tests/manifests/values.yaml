# Sets every optional value of the Helm chart, so that ci/manifests renders all of its templates.
image: {repository: registry.example.com/corelog, tag: "1", pullPolicy: Always, pullSecrets: [{name: registry}]}
seccompProfile: {type: Localhost, localhostProfile: corelog.json}
broker:
  replicas: 5
  storage: {size: 1Ti, className: fast}
  extraVolumes: [{size: 1Ti, className: fast}, {size: 500Gi}]
  registry: true
  config: |
    authorization = "acl"
    super-users = ["User:admin"]

    [[listeners]]
    name = "SECURE"
    address = "0.0.0.0:9093"
    protocol = "SASL_SSL"
    certificate = "/etc/corelog-secret/tls.crt"
    key = "/etc/corelog-secret/tls.key"
  ports: [{name: secure, port: 9093}]
  secret: corelog-tls
  args: [--log-format=json]
  env: [{name: CORELOG_LOG, value: debug}]
  podAnnotations: {prometheus.io/port: "9644"}
  nodeSelector: {disk: nvme}
  tolerations: [{key: dedicated, operator: Exists}]
  affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: Exists}]}]
coordinator:
  replicas: 5
  defaults: {num.partitions: 6, unclean.leader.election.enable: false}
  config: session-ms = 3000
  secret: corelog-tls
  args: [--log-format=json]
  env: [{name: CORELOG_LOG, value: debug}]
