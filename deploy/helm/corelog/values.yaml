# "cluster" runs brokers and coordinators. "standalone" runs one broker with an embedded
# coordinator, and ignores broker.replicas and all of coordinator. Fixed after the installation.
mode: cluster

image:
  # No public registry has the image. Build it, and push it to your own.
  repository: corelog
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The default profile blocks io_uring, so the nodes use epoll. To allow io_uring, install
# deploy/seccomp/corelog.json on the Kubernetes nodes and set {type: Localhost, localhostProfile: corelog.json}.
seccompProfile:
  type: RuntimeDefault

broker:
  # Decommission the brokers with the highest ids before you lower this number.
  replicas: 3
  # Use whole CPUs: the broker runs one thread per CPU.
  resources:
    requests: {cpu: "1", memory: 2Gi}
    limits: {cpu: "1", memory: 2Gi}
  # Fixed after the installation. An empty className selects the default storage class.
  storage: {size: 100Gi, className: ""}
  # Further volumes for partitions, each like storage, at /var/lib/corelog-1 and so on.
  extraVolumes: []
  # Serves the schema registry on port 8081 of every broker.
  registry: false
  # TOML for the broker's configuration file. The chart sets dir, kafka, native and admin.
  config: ""
  # Additional ports of the pods and Services, for listeners in config: [{name: secure, port: 9093}]
  ports: []
  # The name of a Secret to mount at /etc/corelog-secret, for certificates and passwords.
  secret: ""
  # Additional flags, which override config.
  args: []
  env: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}

coordinator:
  # 1, 3 or 5. Fixed after the installation, because it determines the quorum.
  replicas: 3
  resources:
    requests: {cpu: 250m, memory: 512Mi}
    limits: {memory: 512Mi}
  storage: {size: 5Gi, className: ""}
  # The Kafka settings that the controller applies, such as num.partitions. Put others, such as
  # retention, under [defaults] in broker.config. With these two, topics accept acks=all writes
  # while one broker is down.
  defaults:
    default.replication.factor: 3
    min.insync.replicas: 2
  # TOML for the coordinator's configuration file, without [defaults].
  config: ""
  secret: ""
  args: []
  env: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
