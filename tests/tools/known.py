"""The known differences from Kafka, each as narrow as possible and with its reason.

A row that no longer matches any difference fails the run, so obsolete rows get removed.
"""

import re

MEMBERS = "Corelog limits groups to 10,000 members by default"
LIMITS = "Corelog limits client resources by default ([limits]); Kafka does not"
ADDRESSES = "Corelog has no separate controller listener"

BROKER = "kafka-configs --describe --all --entity-type brokers --entity-name 1"
TYPES = "types broker 1"

# Partial-line differences: command, pattern in Kafka's output, Corelog's text, reason.
REWRITES = []

# Whole lines: command, line ("-" Apache Kafka, "+" Corelog), reason.
KNOWN = []


def exactly(command, reason, text):
    """Returns rows that match exactly these lines."""
    return [(re.escape(command), re.escape(line.strip()), reason) for line in text.strip().splitlines()]


def altered(kind, name, arguments, error, rejects="+"):
    """Returns the kafka-configs diff for a change that one broker rejects and the other accepts."""
    accepts = "-" if rejects == "+" else "+"
    return f"""
        {rejects} exit code 1
        {rejects} Error while executing config command with args '{arguments} --bootstrap-server 127.0.0.1:PORT'
        {rejects} java.util.concurrent.ExecutionException: org.apache.kafka.common.errors.{error}
        {rejects} Caused by: org.apache.kafka.common.errors.{error}
        {accepts} exit code 0
        {accepts} Completed updating config for {kind} {name}."""


UNKNOWN_KEY = "--alter --entity-type brokers --entity-name 1 --add-config no.such.key=1"
KNOWN += exactly(
    f"kafka-configs {UNKNOWN_KEY}",
    "Kafka keeps unknown configs for plugins; Corelog has no plugins and rejects them as likely typos",
    altered("broker", 1, UNKNOWN_KEY,
            "InvalidRequestException: Cannot update these configs dynamically: [no.such.key]"))
for arguments, message in [
    ("--alter --topic __consumer_offsets --partitions 60", "is internal: its number of partitions is fixed."),
    ("--delete --topic __consumer_offsets", "is internal and cannot be deleted."),
]:
    KNOWN += exactly(
        f"kafka-topics {arguments}",
        "Kafka allows deleting or resizing __consumer_offsets, which loses offsets; Corelog rejects it",
        f"""
            - exit code 0
            + exit code 1
            + Error while executing topic command : Topic '__consumer_offsets' {message}""")
KNOWN += exactly(
    "kafka-configs --describe --entity-type broker-loggers --entity-name 1",
    "Corelog does not log through log4j: it has no loggers to list",
    """
        - org.apache.kafka.server.logger.LoggingController=ERROR sensitive=false synonyms={}
        - root=ERROR sensitive=false synonyms={}""")

OFFLOAD = "Kafka starts group epochs at 1, for asynchronous assignment (KAFKA-20268); Corelog assigns synchronously"
KNOWN += [
    ("kafka-consumer-groups --describe --group new --state --verbose", line, OFFLOAD)
    for members in (1, 2)
    for line in (rf"- new 127\.0\.0\.1:PORT \(1\) uniform Stable {members + 1} {members + 1} {members}",
                 rf"\+ new 127\.0\.0\.1:PORT \(1\) uniform Stable {members} {members} {members}")
]
KNOWN += [
    ("kafka-consumer-groups --describe --group new --members --verbose", rf"{side} new ID /127\.0\.0\.1 {rest}", OFFLOAD)
    for side, epoch in (("-", 3), (r"\+", 2))
    for rest in (f"delta 4 {epoch} plain:0,1,2,3 {epoch} plain:0,1,2,3", f"gamma 3 {epoch} orders:0,1,2 {epoch} orders:0,1,2")
]

# Broker configs with different values: name, Kafka's value, Corelog's value, reason.
DIFFERENT_VALUES = [
    ("fetch.max.bytes", "57671680 ", "16777216 ", LIMITS),
    ("group.consumer.max.size", "2147483647 ", "10000 ", MEMBERS),
    ("group.max.size", "2147483647 ", "10000 ", MEMBERS),
    # These two follow the memory of the machine.
    ("max.connections", "2147483647 ", "", LIMITS),
    ("max.connections.per.ip", "2147483647 ", "", LIMITS),
    ("listeners", "PLAINTEXT://127.0.0.1:PORT,CONTROLLER://127.0.0.1:PORT2 ", "PLAINTEXT://127.0.0.1:PORT ", ADDRESSES),
    ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT ", "SASL_SSL:SASL_SSL,", ADDRESSES),
]
for name, theirs, ours, reason in DIFFERENT_VALUES:
    KNOWN += [(re.escape(BROKER), re.escape(f"{side} {name}={value}") + ".*", reason)
              for side, value in (("-", theirs), ("+", ours))]

# Kafka can add listeners at run time.
KNOWN += [(re.escape(TYPES), re.escape(line), "listeners are fixed at startup")
          for line in ("- listeners=LIST", "+ listeners=LIST read-only")]

# Broker configs that only Kafka lists, grouped by reason.
ABSENT = [
    ("Corelog's coordinators have settings of their own", """
        broker.heartbeat.interval.ms broker.session.timeout.ms controller.listener.names
        controller.quorum.append.linger.ms controller.quorum.auto.join.enable controller.quorum.bootstrap.servers
        controller.quorum.election.backoff.max.ms controller.quorum.election.timeout.ms
        controller.quorum.fetch.max.bytes controller.quorum.fetch.snapshot.max.bytes
        controller.quorum.fetch.timeout.ms controller.quorum.request.timeout.ms controller.quorum.retry.backoff.ms
        controller.quorum.voters controller.socket.timeout.ms initial.broker.registration.timeout.ms
        leader.imbalance.check.interval.seconds metadata.log.dir metadata.log.max.record.bytes.between.snapshots
        metadata.log.max.snapshot.interval.ms metadata.log.segment.bytes metadata.log.segment.ms
        metadata.max.idle.interval.ms metadata.max.retention.bytes metadata.max.retention.ms"""),
    ("brokers replicate over the native protocol, which these settings do not affect", """
        inter.broker.listener.name replica.fetch.backoff.ms replica.fetch.response.max.bytes
        replica.high.watermark.checkpoint.interval.ms replica.socket.receive.buffer.bytes replica.socket.timeout.ms
        security.inter.broker.protocol socket.connection.setup.timeout.max.ms socket.connection.setup.timeout.ms"""),
    ("has no effect on transactions here", """
        transaction.abort.timed.out.transaction.cleanup.interval.ms transaction.state.log.load.buffer.size
        transaction.two.phase.commit.enable"""),
    ("not among the broker's own settings", """
        authorizer.class.name connection.failed.authentication.delay.ms connections.max.reauth.ms
        delegation.token.expiry.check.interval.ms delegation.token.expiry.time.ms delegation.token.max.lifetime.ms
        delegation.token.secret.key early.start.listeners sasl.client.callback.handler.class
        sasl.login.callback.handler.class sasl.login.class sasl.login.connect.timeout.ms sasl.login.read.timeout.ms
        sasl.login.retry.backoff.max.ms sasl.login.retry.backoff.ms sasl.mechanism.controller.protocol
        sasl.oauthbearer.allow.unverified.audience sasl.oauthbearer.allow.unverified.issuer
        sasl.oauthbearer.assertion.algorithm sasl.oauthbearer.assertion.claim.aud
        sasl.oauthbearer.assertion.claim.exp.seconds sasl.oauthbearer.assertion.claim.iss
        sasl.oauthbearer.assertion.claim.jti.include sasl.oauthbearer.assertion.claim.nbf.seconds
        sasl.oauthbearer.assertion.claim.sub sasl.oauthbearer.assertion.file
        sasl.oauthbearer.assertion.private.key.file sasl.oauthbearer.assertion.private.key.passphrase
        sasl.oauthbearer.assertion.template.file sasl.oauthbearer.client.credentials.client.id
        sasl.oauthbearer.client.credentials.client.secret sasl.oauthbearer.clock.skew.seconds
        sasl.oauthbearer.expected.audience sasl.oauthbearer.expected.issuer sasl.oauthbearer.jwks.endpoint.refresh.ms
        sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms sasl.oauthbearer.jwks.endpoint.retry.backoff.ms
        sasl.oauthbearer.jwks.endpoint.url sasl.oauthbearer.jwt.retriever.class sasl.oauthbearer.jwt.validator.class
        sasl.oauthbearer.scope sasl.oauthbearer.scope.claim.name sasl.oauthbearer.sub.claim.name
        sasl.oauthbearer.token.endpoint.url sasl.server.callback.handler.class sasl.server.max.receive.size
        security.providers ssl.allow.dn.changes ssl.allow.san.changes ssl.principal.mapping.rules"""),
    ("tiered storage is built in, and its static settings are listed only if set", """
        remote.log.manager.copy.quota.window.num remote.log.manager.copy.quota.window.size.seconds
        remote.log.manager.fetch.quota.window.num remote.log.manager.fetch.quota.window.size.seconds
        remote.log.manager.task.interval.ms remote.log.manager.thread.pool.size
        remote.log.metadata.custom.metadata.max.bytes remote.log.metadata.manager.class.name
        remote.log.metadata.manager.class.path remote.log.metadata.manager.impl.prefix
        remote.log.metadata.manager.listener.name remote.log.reader.max.pending.tasks
        remote.log.storage.manager.class.name remote.log.storage.manager.class.path
        remote.log.storage.manager.impl.prefix remote.log.storage.system.enable"""),
    ("quotas are counted without windows", """
        alter.log.dirs.replication.quota.window.num alter.log.dirs.replication.quota.window.size.seconds
        client.quota.callback.class controller.quota.window.num controller.quota.window.size.seconds quota.window.num
        quota.window.size.seconds replication.quota.window.num replication.quota.window.size.seconds"""),
    ("share groups take their defaults from Kafka's, not from settings of the broker", """
        group.share.assignors group.share.delivery.count.limit group.share.heartbeat.interval.ms
        group.share.max.assignment.interval.ms group.share.max.delivery.count.limit
        group.share.max.heartbeat.interval.ms group.share.max.partition.max.record.locks
        group.share.max.record.lock.duration.ms group.share.max.session.timeout.ms group.share.max.share.sessions
        group.share.max.size group.share.min.assignment.interval.ms group.share.min.delivery.count.limit
        group.share.min.heartbeat.interval.ms group.share.min.partition.max.record.locks
        group.share.min.record.lock.duration.ms group.share.min.session.timeout.ms
        group.share.partition.max.record.locks group.share.record.lock.duration.ms group.share.session.timeout.ms
        share.coordinator.append.linger.ms share.coordinator.load.buffer.size
        share.coordinator.snapshot.update.records.per.snapshot share.coordinator.state.topic.compression.codec
        share.coordinator.state.topic.min.isr share.coordinator.state.topic.num.partitions
        share.coordinator.state.topic.replication.factor share.coordinator.state.topic.segment.bytes
        share.coordinator.threads share.coordinator.write.timeout.ms share.fetch.purgatory.purge.interval.requests"""),
    ("static streams group settings are listed only if they are set", """
        group.streams.assignors group.streams.rack.aware.assignment.tags
        group.streams.topology.description.plugin.class group.streams.heartbeat.interval.ms
        group.streams.initial.rebalance.delay.ms
        group.streams.max.assignment.interval.ms group.streams.max.heartbeat.interval.ms
        group.streams.max.session.timeout.ms group.streams.max.size group.streams.max.standby.replicas
        group.streams.min.assignment.interval.ms group.streams.min.heartbeat.interval.ms
        group.streams.min.session.timeout.ms group.streams.num.standby.replicas group.streams.session.timeout.ms"""),
    ("classic and KIP-848 groups are always served, there is no switch", "group.coordinator.rebalance.protocols"),
    ("Corelog's group coordinator assigns synchronously and runs on the shards, without threads or buffers of its own", """
        group.consumer.max.assignment.interval.ms group.consumer.min.assignment.interval.ms
        group.coordinator.append.linger.ms group.coordinator.background.threads group.coordinator.threads
        offsets.commit.timeout.ms offsets.load.buffer.size offsets.topic.compression.codec"""),
    ("one shard per core: no threads, checkpoints or purgatories to tune", """
        delete.records.purgatory.purge.interval.requests fetch.purgatory.purge.interval.requests
        log.dir.failure.timeout.ms log.flush.offset.checkpoint.interval.ms
        log.flush.start.offset.checkpoint.interval.ms num.replica.alter.log.dirs.threads
        producer.purgatory.purge.interval.requests queued.max.request.bytes"""),
    ("no plug-ins, and metrics of its own", """
        alter.config.policy.class.name create.topic.policy.class.name kafka.metrics.polling.interval.secs
        kafka.metrics.reporters metrics.num.samples metrics.recording.level metrics.sample.window.ms
        telemetry.max.bytes"""),
]
for reason, names in ABSENT:
    KNOWN += [(re.escape(command), rf"- {re.escape(name)}=.*", reason)
              for name in names.split() for command in (BROKER, TYPES)]

# Kafka's authorizer reads super.users; it is not a broker config. Corelog has its own key for it.
KNOWN += [(re.escape(command), r"- super\.users=.*", "super users are named outside of Kafka's settings")
          for command in (BROKER, TYPES)]

KNOWN += [(re.escape(command), r"\+ remote\.log\.(cache\.bytes|snapshot\.interval\.ms)=.*",
           "tiered storage has settings of its own") for command in (BROKER, TYPES)]

# Requests that only Kafka serves.
UNSERVED = [
    ("the inter-broker share group state APIs are not exposed to clients", """
        InitializeShareGroupState(83) ReadShareGroupState(84) WriteShareGroupState(85) DeleteShareGroupState(86)
        ReadShareGroupStateSummary(87)"""),
    ("topology descriptions are not stored", "StreamsGroupTopologyDescriptionUpdate(93)"),
]
for reason, names in UNSERVED:
    for name in map(re.escape, names.split()):
        KNOWN += [("kafka-broker-api-versions", rf"- {name}: \d+( to \d+)? \[usable: \d+\],?", reason),
                  ("kafka-broker-api-versions", rf"\+ {name}: UNSUPPORTED,?", reason)]

KNOWN += [("kafka-broker-api-versions", line, reason) for line, reason in [
    (r"- (GetTelemetrySubscriptions\(71\)|PushTelemetry\(72\)): UNSUPPORTED,", "client metrics need no plug-in"),
    (r"\+ (GetTelemetrySubscriptions\(71\)|PushTelemetry\(72\)): 0 \[usable: 0\],", "client metrics need no plug-in"),
    (r"\+ UNKNOWN\(101(00|01|02|03|10)\): 0,?", "Corelog has APIs of its own"),
    (r"[-+] UnregisterController\(94\): 0 \[usable: 0\],?", "Corelog has APIs of its own")]]

# Versions that Kafka 4 removed (KIP-896) and Corelog still serves.
for name, kafkas, ours in [("ListOffsets(2)", 1, 0), ("OffsetCommit(8)", 2, 1), ("CreateTopics(19)", 2, 0),
                           ("DeleteTopics(20)", 1, 0), ("DescribeConfigs(32)", 1, 0)]:
    KNOWN += [("kafka-broker-api-versions", rf"{sign} {re.escape(name)}: {oldest} to \d+ \[usable: \d+\],?",
               "old clients still need these versions") for sign, oldest in (("-", kafkas), (r"\+", ours))]

# Features that only Kafka has, and the output of upgrading all features.
FEATURES = "Corelog versions its own formats; of Kafka's features it has group.version, transaction.version, share.version and streams.version"
KNOWN += [("kafka-features describe", rf"- Feature: {name} .*", FEATURES)
          for name in (r"eligible\.leader\.replicas\.version", r"kraft\.version", r"metadata\.version")]
KNOWN += [("kafka-features describe", r"\+ Feature: corelog\.version .*", FEATURES)]
KNOWN += [("kafka-features upgrade --release-version 4.4", line, FEATURES)
          for line in ("- exit code 0", r"- \S+ was upgraded to \d+\.", r"\+ exit code 1",
                       r"\+ Could not upgrade \S+ to \d+\. .* Local controller 1 does not support this feature\.",
                       r"\+ 7 out of 7 operation\(s\) failed\.")]

# Share groups.
QUEUE = ("--alter --entity-type groups --entity-name workers --add-config "
         "errors.deadletterqueue.topic.name=__jobs")
KNOWN += exactly(
    f"kafka-configs {QUEUE}",
    "Corelog validates the dead-letter topic name only when it writes a record there",
    altered("group", "workers", QUEUE,
            "InvalidConfigurationException: errors.deadletterqueue.topic.name: DLQ topic name must not start with '__'",
            rejects="-"))
KNOWN += [("kafka-share-groups --describe --group workers --state --verbose", rf"{side} workers \S+ \(1\) Empty \d \d 0",
           "Kafka bumps the epoch more often when a share group member joins and leaves") for side in ("-", r"\+")]
KNOWN += exactly(
    "kafka-share-groups --delete-offsets --group workers --topic jobs",
    "deleting offsets is idempotent in Corelog",
    """
        - jobs Error: There is no offset information to delete.
        + jobs Successful""")
KNOWN += [("kafka-consumer-groups --describe --group workers",
           rf"{side} .*GroupIdNotFoundException: Group workers {text}\.",
           "Corelog uses the same message for a missing group and a group of another type")
          for side, text in (("-", "is not a consumer group"), (r"\+", "not found"))]
