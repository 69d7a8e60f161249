//! The binary encoding of the commands and records of cluster links.

use super::{DecodeError, Field, Fields, structs, variants};
use crate::links::{
    Divergence, Link, LinkCommand, LinkRecord, Mirror, MirrorEvent, MirrorPartition, MirrorState,
    Progress, Promotion, Rewind, SourceTopic, Stop, Truncation,
};

variants! { LinkCommand:
    1 Create(link);
    2 DryRun(link, topics, adopt);
    3 Alter(link);
    4 Delete;
    5 Mirror { revision, topics, adopt };
    6 ChangeAcls(revision, changes);
    7 SetState { topics, state, partitions };
    8 Resync(topics);
    9 Report(events);
}

variants! { LinkRecord:
    1 Link(name, link);
    2 Mirror(topic, mirror);
    3 Partition(partition, state);
    4 Excluded(link, topic, is_excluded);
    5 AclOwners(acl, links);
    6 PurgedEpoch(epoch);
}

variants! { MirrorEvent:
    1 Progress(progress);
    2 Stop(stop);
    3 RaiseEpoch(epoch);
    4 Restart { start, skipped };
    5 Drained;
    6 Promoted(promotion);
    7 Recover(state);
}

variants! { MirrorState:
    1 Mirroring;
    2 Promoting;
    3 Promoted { is_forced };
}

variants! { Stop:
    1 Diverged(divergence);
    2 Replaced;
    3 Overtaken;
    4 Stale;
    5 Incomplete;
}

structs! {
    Link {
        revision, cluster_id, bootstrap, access, topics, exclude, groups, copies_acls,
        bytes_per_second, replication_factor, configs, is_paused, state
    }
    Mirror {
        link, source_id, state, since_ms, overrides, had_shorter_retention, raised_delete_retention
    }
    MirrorPartition {
        start, truncation, is_adopted, is_draining, stop, progress, skipped, promotion, rewinds
    }
    Rewind { offset, at_ms, epoch }
    Divergence { offset, can_truncate }
    Truncation { epoch, previous, end }
    Progress { caught_up_ms, caught_up_end, source_end, source_epoch, contact_ms }
    Promotion { epoch, start, end, aborted }
    SourceTopic { name, id, partitions, replication_factor, leader_epoch, configs }
}
