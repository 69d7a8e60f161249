"""Steps that administer topics, configs and ACLs, and that describe the cluster."""

from kafka_codec import NO_UUID
from sequence import TIMEOUT_MS, Topic, step

TOPIC = 2
# No value makes a broker delete records or roll a segment during a sequence, because the brokers do
# that at different times. Each list ends with an invalid value.
CONFIGS = {
    "cleanup.policy": ["delete", "compact", "compact,delete", "shred"],
    "compression.type": ["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd", "zip"],
    "max.message.bytes": ["300", "1500", "2000000", "-1"],
    "message.timestamp.type": ["CreateTime", "LogAppendTime", "Now"],
    "message.timestamp.before.max.ms": ["3600000", "864000000", "864000001", "-5"],
    "min.insync.replicas": ["1", "2", "0"],
    "retention.ms": ["-1", "864000000", "soon"],
    "retention.bytes": ["-1", "1073741824", "1.5"],
    "segment.bytes": ["16777216", "1073741824", "100"],
    "min.cleanable.dirty.ratio": ["0.25", "1", "2"],
    "delete.retention.ms": ["0", "1000", "-1"],
    "unclean.leader.election.enable": ["true", "false", "maybe"],
}


def some_configs(s, topic=None):
    """Returns configs for a request, and notes if they make the brokers compress `topic`."""
    configs = [dict(Name=name, Value=CONFIGS[name][-1] if s.chance(0.04) else s.pick(*CONFIGS[name][:-1]))
               for name in s.some(CONFIGS)]
    if topic and is_recompressing(configs):
        topic.is_recompressed = True
    return configs


def is_recompressing(configs):
    return any(it["Name"] == "compression.type" and it["Value"] not in ("producer", "uncompressed") for it in configs)


def refresh(s, names):
    """Updates the list of topics after a change."""
    s.await_metadata()
    response = s.call("Metadata", 12, Topics=[dict(Name=it) for it in names], AllowAutoTopicCreation=False)
    for found in sorted(response["Topics"], key=lambda it: it["Name"]):
        if found["ErrorCode"]:
            s.topics.pop(found["Name"], None)
        else:
            topic = s.topics.setdefault(found["Name"], Topic(found["Name"], found["TopicId"], []))
            topic.ends += [0] * (len(found["Partitions"]) - len(topic.ends))


@step(1)
def create_topics(s):
    topics = []
    for name in s.some(s.names("t", 4), 2):
        count = s.random.randint(1, 4)
        topic = dict(Name=s.usually(name, name, name + "/"), Configs=some_configs(s) if s.chance(0.5) else [],
                     NumPartitions=s.usually(count, -1, 0), ReplicationFactor=s.usually(1, -1, 2, 0))
        if s.chance(0.2):
            assignments = [dict(PartitionIndex=it, BrokerIds=s.usually([1], [2], [1, 1])) for it in range(count)]
            topic.update(NumPartitions=-1, ReplicationFactor=-1, Assignments=assignments)
        topics.append(topic)
    s.call("CreateTopics", Topics=topics, timeoutMs=TIMEOUT_MS, validateOnly=s.chance(0.1))
    refresh(s, s.names("t", 4))
    for it in topics:
        if it["Name"] in s.topics and is_recompressing(it["Configs"]):
            s.topics[it["Name"]].is_recompressed = True


@step(0.3)
def delete_topics(s):
    topics = s.some_topics()
    by_id = s.chance(0.5)
    s.call("DeleteTopics", TopicNames=[it.name for it in topics], TimeoutMs=TIMEOUT_MS,
           Topics=[dict(Name=None, TopicId=it.id) if by_id else dict(Name=it.name, TopicId=NO_UUID) for it in topics])
    refresh(s, [it.name for it in topics])
    s.await_group_coordinators(s.pair.kafka)


@step(0.5)
def create_partitions(s):
    topics = []
    for topic in s.some_topics():
        added = s.pick(1, 1, 2, 0, -1)
        assignments = [dict(BrokerIds=s.usually([1], [2], [])) for _ in range(s.usually(added, 1))]
        topics.append(dict(Name=topic.name, Count=len(topic.ends) + added, Assignments=s.pick(None, assignments)))
    s.call("CreatePartitions", Topics=topics, TimeoutMs=TIMEOUT_MS, ValidateOnly=s.chance(0.2))
    refresh(s, [it["Name"] for it in topics])


@step(1)
def alter_configs(s):
    api = s.pick("AlterConfigs", "IncrementalAlterConfigs", "IncrementalAlterConfigs")
    resources = [dict(ResourceType=TOPIC, ResourceName=it.name, Configs=some_configs(s, it)) for it in s.some_topics()]
    if api == "IncrementalAlterConfigs":
        for config in (it for resource in resources for it in resource["Configs"]):
            is_list = config["Name"] == "cleanup.policy"
            config["ConfigOperation"] = s.pick(0, 1, 2, 3) if is_list or s.chance(0.05) else s.pick(0, 0, 1)
    s.call(api, Resources=resources, ValidateOnly=s.chance(0.15))
    s.await_metadata()


@step(1)
def describe_configs(s):
    resources = [dict(ResourceType=TOPIC, ResourceName=it.name, ConfigurationKeys=s.pick(None, s.some([*CONFIGS, "x"])))
                 for it in s.some_topics()]
    s.call("DescribeConfigs", Resources=resources, IncludeSynonyms=s.chance(0.5), IncludeDocumentation=s.chance(0.1))


@step(1.5)
def metadata(s):
    # Before version 4, a request for an unknown topic creates it.
    version, by_id = s.version("Metadata"), s.chance(0.3)
    topics = [dict(Name=None, TopicId=it.id) if by_id and version >= 12 else dict(Name=it.name)
              for it in s.some_topics(3) if version >= 4 or it.name in s.topics]
    s.call("Metadata", version, Topics=s.usually(topics, [], None if version else []), AllowAutoTopicCreation=False,
           IncludeClusterAuthorizedOperations=s.chance(0.5), IncludeTopicAuthorizedOperations=s.chance(0.5))


@step(0.7)
def describe_topic_partitions(s):
    topics = s.some_topics(3)
    start = s.pick(*topics)
    cursor = dict(TopicName=start.name, PartitionIndex=s.pick(*s.some_partitions(start)))
    s.call("DescribeTopicPartitions", Topics=[dict(Name=it.name) for it in topics],
           ResponsePartitionLimit=s.pick(1, 2, 3, 5, 2000), Cursor=s.pick(None, cursor))


@step(0.5)
def describe_cluster(s):
    if s.chance(0.5):
        s.call("DescribeCluster", IncludeClusterAuthorizedOperations=s.chance(0.5), EndpointType=s.usually(1, 2),
               IncludeFencedBrokers=s.chance(0.5))
    else:
        s.call("DescribeLogDirs", Topics=[dict(Topic=it.name, Partitions=s.some_partitions(it)) for it in s.some_topics()])


@step(0.7)
def move_partitions(s):
    chosen = [(it.name, s.some_partitions(it)) for it in s.some_topics()]
    api = s.pick("ElectLeaders", "AlterPartitionReassignments", "ListPartitionReassignments")
    if api == "ElectLeaders":
        body = dict(ElectionType=s.pick(0, 1), TopicPartitions=[dict(Topic=name, Partitions=it) for name, it in chosen])
    elif api == "AlterPartitionReassignments":
        body = dict(AllowReplicationFactorChange=s.chance(0.7), Topics=[
            dict(Name=name, Partitions=[dict(PartitionIndex=it, Replicas=s.pick([1], [1], [2], [1, 1], [], None)) for it in indexes])
            for name, indexes in chosen])
    else:
        body = dict(Topics=s.pick(None, [dict(Name=name, PartitionIndexes=it) for name, it in chosen]))
    s.call(api, TimeoutMs=TIMEOUT_MS, **body)


@step(1)
def acls(s):
    """The test's own principal is a super user, so the ACLs do not affect other steps."""
    principal, name = "User:" + s.prefix, s.pick(s.prefix, *s.names("t"))
    api = s.pick("CreateAcls", "CreateAcls", "DescribeAcls", "DescribeAcls", "DeleteAcls")
    matching = dict(ResourceTypeFilter=s.pick(1, 2, 3), ResourceNameFilter=s.pick(None, name), PatternTypeFilter=s.pick(1, 2, 3, 4),
                    PrincipalFilter=principal, HostFilter=s.pick(None, "*"), Operation=s.pick(1, 1, 3), PermissionType=s.pick(1, 1, 3))
    if api == "DescribeAcls":
        s.call(api, **matching)
        return
    if api == "DeleteAcls":
        s.call(api, Filters=[matching])
    else:
        s.call(api, Creations=[dict(ResourceType=s.pick(2, 3), ResourceName=name, ResourcePatternType=s.pick(3, 4), Principal=principal,
                                    Host="*", Operation=s.pick(2, 3, 4), PermissionType=s.pick(2, 3)) for _ in range(s.pick(1, 3))])
    s.await_metadata()
