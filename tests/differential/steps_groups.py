"""Steps for committed offsets and classic groups. A group has at most one member, so that no
request waits for a rebalance."""

import struct

from sequence import step

# Longer than any sequence.
SESSION_TIMEOUT_MS = 1_200_000
MEMBER_ID_REQUIRED = 79


def some_group(s):
    return s.pick(*s.names("g"))


def membership(s, group, generation_field="GenerationId"):
    """The fields that name the group's member, occasionally a stale or unknown one."""
    member = s.members.get(group, dict(MemberId="", Generation=-1, GroupInstanceId=None))
    return {"GroupId": group, "MemberId": s.usually(member["MemberId"], member["MemberId"], "", "unknown"),
            generation_field: s.usually(member["Generation"], member["Generation"] + 1, -1),
            "GroupInstanceId": s.usually(member["GroupInstanceId"], None)}


def committed_offsets(s):
    return [dict(Name=topic.name, TopicId=topic.id, Partitions=[
        dict(PartitionIndex=it, CommittedOffset=s.usually(s.offset(topic, it), -1), CommittedLeaderEpoch=s.pick(-1, 0, 3),
             CommittedMetadata=s.usually(s.pick("", "note", None), "m" * 4096, "m" * 4097))
        for it in s.some_partitions(topic)]) for topic in s.some_topics()]


@step(3)
def commit_offsets(s):
    s.call("OffsetCommit", **membership(s, some_group(s), "GenerationIdOrMemberEpoch"), Topics=committed_offsets(s),
           RetentionTimeMs=s.pick(-1, 86_400_000))


@step(3)
def fetch_offsets(s):
    version = s.version("OffsetFetch")

    def topics(**extra):
        listed = [dict(Name=it.name, PartitionIndexes=s.some_partitions(it), **{name: it.id for name in extra}) for it in s.some_topics()]
        return None if version >= 2 and s.chance(0.3) else listed
    if version < 8:
        body = dict(GroupId=some_group(s), Topics=topics())
    else:
        body = dict(Groups=[dict(GroupId=it, Topics=topics(TopicId=True)) for it in s.some(s.names("g", 3))])
    s.call("OffsetFetch", version, RequireStable=s.chance(0.5), **body)


@step(0.7)
def delete_offsets(s):
    s.call("OffsetDelete", GroupId=some_group(s), Topics=[
        dict(Name=topic.name, Partitions=[dict(PartitionIndex=it) for it in s.some_partitions(topic)]) for topic in s.some_topics()])


@step(1.5)
def join_group(s):
    group = some_group(s)
    member = s.members.get(group)
    instance = member["GroupInstanceId"] if member else s.pick(None, None, "instance")
    version = s.version("JoinGroup", low=5 if instance else 0)
    topic = s.usually(*s.names("t")).encode()
    subscription = struct.pack(">hih", 0, 1, len(topic)) + topic + struct.pack(">i", -1)
    # A static member that restarts has no member id.
    body = dict(GroupId=group, MemberId=member["MemberId"] if member and not (instance and s.chance(0.4)) else "",
                GroupInstanceId=instance, SessionTimeoutMs=s.usually(SESSION_TIMEOUT_MS, 1_800_001, 10),
                RebalanceTimeoutMs=SESSION_TIMEOUT_MS, ProtocolType=s.usually("consumer", "connect"),
                Protocols=[dict(Name=it, Metadata=subscription) for it in s.some(["range", "sticky"])])
    response = s.call("JoinGroup", version, **body)
    if response["ErrorCode"] == MEMBER_ID_REQUIRED:
        response = s.call("JoinGroup", version, **dict(body, MemberId=response["MemberId"]))
    if response["ErrorCode"] == 0:
        s.members[group] = dict(MemberId=response["MemberId"], Generation=response["GenerationId"], GroupInstanceId=instance,
                                Subscription=subscription)
        if s.chance(0.7):
            sync_group(s, group)


@step(0.5)
def sync_group(s, group=None):
    body = membership(s, group or some_group(s))
    s.call("SyncGroup", **body, ProtocolType=s.usually("consumer", "connect"), ProtocolName=s.pick("range", "sticky"),
           Assignments=[dict(MemberId=body["MemberId"], Assignment=s.random.randbytes(6))] * s.usually(1, 0))


@step(0.7)
def heartbeat(s):
    s.call("Heartbeat", **membership(s, some_group(s)))


@step(0.7)
def leave_group(s):
    group = some_group(s)
    body = membership(s, group)
    member = dict(MemberId=body["MemberId"], GroupInstanceId=body["GroupInstanceId"])
    response = s.call("LeaveGroup", GroupId=group, MemberId=body["MemberId"], Members=[member])
    if not any(it["ErrorCode"] for it in [response, *response.get("Members", [])]):
        s.members.pop(group, None)
        # Kafka may respond before it has committed the group's new state.
        s.await_group_coordinators(s.pair.kafka)


@step(1.5)
def describe_groups(s):
    # Kafka describes the committed state, which may not yet include the last join.
    s.await_group_coordinators(s.pair.kafka)
    if s.chance(0.6):
        s.call("DescribeGroups", Groups=s.some(s.names("g", 3)), IncludeAuthorizedOperations=s.chance(0.5))
    else:
        s.call("ListGroups", StatesFilter=s.pick([], s.some(["Empty", "stable", "CompletingRebalance", "Sleeping"])),
               TypesFilter=s.pick([], s.some(["classic", "Consumer", "share"])))


@step(0.4)
def delete_groups(s):
    s.call("DeleteGroups", GroupsNames=s.some(s.names("g", 3)))


@step(0.4)
def find_coordinator(s):
    s.call("FindCoordinator", Key=some_group(s), KeyType=s.pick(0, 1), CoordinatorKeys=s.some(s.names("g", 3)))
