//! A broker that was reached, and the dialect spoken with it. Above this file nobody knows which one it is.

mod kafka;
mod login;
pub(crate) mod native;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use metadata::acl::{Acl, AclFilter};
use protocol::native::configs::Resource;
use runtime::World;

use self::transactions::KeyType;
use crate::accumulator::Identity;
use crate::admin::formats::Formats;
use crate::admin::groups::{GroupListing, GroupOffset, GroupView};
use crate::admin::model::{ConfigChange, ConfigEntry, NewTopic};
use crate::admin::placement::{Moving, Place, QuorumMember};
use crate::admin::shares::ShareOffset;
use crate::admin::transactions::{OpenTransaction, TransactionListing, TransactionView};
use crate::admin::users::NewCredential;
use crate::call::{
    Aborted, FetchLimits, FetchPart, FetchedPart, OffsetFound, OffsetPart, ProducePart, Produced,
    Rules, Verdict, Which, Writer,
};
use crate::channel::{Admission, Channel, Expect, Framing, Pending};
use crate::config::{Acks, ClusterConfig, Dialect, Isolation};
use crate::error::{ChannelError, ClientError};
use crate::group::member::{Beat, Told};
use crate::share::session::{ShareAsk, SharePart, ShareSaid, ShareWho};
use crate::transaction::Membership;
use crate::view::Metadata;

/// A connection to a broker. Cheap to clone; the connection ends with the last clone.
#[derive(Clone)]
pub(crate) struct Peer {
    speaker: Speaker,
}

#[derive(Clone)]
enum Speaker {
    Kafka(kafka::Speaker),
    Native(native::Speaker),
}

/// A produce request on its way.
pub(crate) enum PendingProduce {
    Kafka(kafka::PendingProduce),
    Native(native::PendingProduce),
}

macro_rules! each {
    ($self:ident, $speaker:ident => $call:expr) => {
        match &$self.speaker {
            Speaker::Kafka($speaker) => $call,
            Speaker::Native($speaker) => $call,
        }
    };
}

impl Peer {
    /// Connects and agrees on versions.
    pub(crate) async fn connect(
        world: &World,
        address: &str,
        config: &ClusterConfig,
    ) -> Result<Self, ChannelError> {
        let speaker = match config.dialect {
            Dialect::Kafka => {
                Speaker::Kafka(kafka::Speaker::connect(world, address, config).await?)
            }
            Dialect::Native => {
                Speaker::Native(native::Speaker::connect(world, address, config).await?)
            }
        };
        Ok(Self { speaker })
    }

    /// Whether the connection can still be used.
    pub(crate) fn is_alive(&self) -> bool {
        each!(self, speaker => speaker.channel().is_alive())
    }

    /// Describes brokers and topics.
    pub(crate) async fn metadata(&self, which: Which<'_>) -> Result<Metadata, ClientError> {
        each!(self, speaker => speaker.metadata(which).await)
    }

    /// Asks for a producer id.
    pub(crate) async fn init_producer(&self) -> Result<Identity, ClientError> {
        each!(self, speaker => speaker.init_producer().await)
    }

    /// Waits until one more request may be on its way.
    pub(crate) async fn admit(&self) -> Admission {
        each!(self, speaker => speaker.channel().admit().await)
    }

    /// Queues a produce request: calls go out in their order.
    pub(crate) fn submit_produce(
        &self,
        admission: Admission,
        (acks, writer): (Acks, Option<&Writer>),
        parts: &[ProducePart],
    ) -> Result<PendingProduce, ChannelError> {
        match &self.speaker {
            Speaker::Kafka(speaker) => {
                speaker.submit_produce(admission, (acks, writer), parts).map(PendingProduce::Kafka)
            }
            Speaker::Native(speaker) => {
                speaker.submit_produce(admission, (acks, writer), parts).map(PendingProduce::Native)
            }
        }
    }

    /// What became of each part, in the order of the parts; `None` for one the answer left out. With [`Acks::None`]
    /// there is no answer, and all of them are `None` once the request was handed to the network.
    pub(crate) async fn produced(
        &self,
        pending: PendingProduce,
        parts: &[ProducePart],
    ) -> Result<Vec<Option<Produced>>, ChannelError> {
        match (&self.speaker, pending) {
            (Speaker::Kafka(speaker), PendingProduce::Kafka(pending)) => {
                speaker.produced(pending, parts).await
            }
            (Speaker::Native(speaker), PendingProduce::Native(pending)) => {
                speaker.produced(pending, parts).await
            }
            // Another peer's request: there is no answer to it here.
            (Speaker::Kafka(_) | Speaker::Native(_), _) => Ok(vec![None; parts.len()]),
        }
    }

    /// Fetches; the answer is in the order of the parts, `None` for one that it left out.
    pub(crate) async fn fetch(
        &self,
        limits: FetchLimits,
        parts: &[FetchPart],
    ) -> Result<Vec<Option<FetchedPart>>, ClientError> {
        each!(self, speaker => speaker.fetch(limits, parts).await)
    }

    /// Finds offsets; the answer is in the order of the parts. With [`Isolation::Committed`] a partition ends where its
    /// first open transaction begins.
    pub(crate) async fn list_offsets(
        &self,
        isolation: Isolation,
        parts: &[OffsetPart],
    ) -> Result<Vec<Option<OffsetFound>>, ClientError> {
        each!(self, speaker => speaker.list_offsets(isolation, parts).await)
    }

    /// Creates a topic.
    pub(crate) async fn create_topic(&self, topic: &NewTopic) -> Result<Verdict, ClientError> {
        each!(self, speaker => speaker.create_topic(topic).await)
    }

    /// Deletes a topic.
    pub(crate) async fn delete_topic(&self, name: &str) -> Result<Verdict, ClientError> {
        each!(self, speaker => speaker.delete_topic(name).await)
    }

    /// Gives a topic more partitions: `count` in all.
    pub(crate) async fn create_partitions(
        &self,
        name: &str,
        count: i32,
    ) -> Result<Verdict, ClientError> {
        each!(self, speaker => speaker.create_partitions(name, count).await)
    }

    /// The settings of a topic or a group.
    pub(crate) async fn describe_configs(
        &self,
        resource: Resource<'_>,
    ) -> Result<Result<Vec<ConfigEntry>, Verdict>, ClientError> {
        each!(self, speaker => speaker.describe_configs(resource).await)
    }

    /// Changes single settings of a topic, a broker or a group.
    pub(crate) async fn alter_configs(
        &self,
        resource: Resource<'_>,
        changes: &[ConfigChange],
    ) -> Result<Verdict, ClientError> {
        each!(self, speaker => speaker.alter_configs(resource, changes).await)
    }

    /// The broker that a group lives on.
    pub(crate) async fn find_group(&self, group: &str) -> Result<i32, ClientError> {
        each!(self, speaker => transactions::find(speaker, group, KeyType::Group).await)
    }

    /// The broker that coordinates the transactions of an id.
    pub(crate) async fn find_transaction(&self, id: &str) -> Result<i32, ClientError> {
        each!(self, speaker => transactions::find(speaker, id, KeyType::Transaction).await)
    }

    /// The transactional ids that live there.
    pub(crate) async fn list_transactions(&self) -> Result<Vec<TransactionListing>, ClientError> {
        self.kafka()?.list_transactions().await
    }

    /// Where one of them stands.
    pub(crate) async fn describe_transaction(
        &self,
        id: &str,
    ) -> Result<TransactionView, ClientError> {
        self.kafka()?.describe_transaction(id).await
    }

    /// By which rules transactions go here.
    pub(crate) fn rules(&self) -> Rules {
        each!(self, speaker => speaker.rules())
    }

    /// Takes a transactional id with a timeout in milliseconds: whoever used it is fenced, and what it has open aborted.
    pub(crate) async fn take_transactional_id(
        &self,
        id: (&str, i32),
        known: Option<Identity>,
    ) -> Result<Identity, ClientError> {
        each!(self, speaker => transactions::take(speaker, id, known).await)
    }

    /// Commits or aborts what is open; answers who writes the next transaction.
    pub(crate) async fn end_transaction(
        &self,
        who: (&Writer, Identity),
        committed: bool,
    ) -> Result<Identity, ClientError> {
        each!(self, speaker => transactions::end(speaker, who, committed).await)
    }

    /// Says which partitions the transaction is about to write to.
    pub(crate) async fn announce(
        &self,
        who: (&Writer, Identity),
        places: &BTreeSet<(Rc<str>, i32)>,
    ) -> Result<(), ClientError> {
        each!(self, speaker => transactions::announce(speaker, who, places).await)
    }

    /// Says that the transaction is about to commit offsets of a group.
    pub(crate) async fn announce_group(
        &self,
        who: (&Writer, Identity),
        group: &str,
    ) -> Result<(), ClientError> {
        each!(self, speaker => transactions::announce_group(speaker, who, group).await)
    }

    /// Says how far a group has read, if the transaction is committed.
    pub(crate) async fn commit_in_transaction(
        &self,
        who: (&Writer, Identity),
        offsets: (&Membership, &[GroupOffset]),
    ) -> Result<(), ClientError> {
        each!(self, speaker => transactions::commit_offsets(speaker, who, offsets).await)
    }

    /// What is open in partitions that this broker leads.
    pub(crate) async fn open_transactions(
        &self,
        topic: &str,
        partitions: &[i32],
    ) -> Result<Vec<OpenTransaction>, ClientError> {
        self.kafka()?.open_transactions(topic, partitions).await
    }

    /// Aborts a transaction in a partition that this broker leads.
    pub(crate) async fn abort_hanging(&self, open: &OpenTransaction) -> Result<(), ClientError> {
        self.kafka()?.abort_hanging(open).await
    }

    /// The groups that live there.
    pub(crate) async fn list_groups(&self) -> Result<Vec<GroupListing>, ClientError> {
        self.kafka()?.list_groups().await
    }

    /// One group's state and members.
    pub(crate) async fn describe_group(&self, group: &str) -> Result<GroupView, ClientError> {
        self.kafka()?.describe_group(group).await
    }

    /// How far a group has read; in partitions that are named, an offset that an open transaction may change is an error.
    pub(crate) async fn group_offsets(
        &self,
        group: &str,
        parts: Option<&BTreeSet<(String, i32)>>,
    ) -> Result<Vec<GroupOffset>, ClientError> {
        self.kafka()?.group_offsets(group, parts).await
    }

    /// Says how far a group has read.
    pub(crate) async fn set_group_offsets(
        &self,
        group: &str,
        offsets: &[GroupOffset],
    ) -> Result<(), ClientError> {
        self.kafka()?.set_group_offsets(group, offsets).await
    }

    /// How far a share group has come.
    pub(crate) async fn share_offsets(&self, group: &str) -> Result<Vec<ShareOffset>, ClientError> {
        self.kafka()?.share_offsets(group).await
    }

    /// Has a share group go on elsewhere.
    pub(crate) async fn set_share_offsets(
        &self,
        group: &str,
        offsets: &[GroupOffset],
    ) -> Result<(), ClientError> {
        self.kafka()?.set_share_offsets(group, offsets).await
    }

    /// Says that a member of a share group lives, or goes.
    pub(crate) async fn share_heartbeat(&self, beat: &Beat<'_>) -> Result<Told, ClientError> {
        self.kafka()?.share_heartbeat(beat).await
    }

    /// Takes records for a member of a share group; also says for how long they are its own.
    pub(crate) async fn share_fetch(
        &self,
        ask: &ShareAsk<'_>,
    ) -> Result<(Duration, Vec<SharePart>), ClientError> {
        self.kafka()?.share_fetch(ask).await
    }

    /// Says what became of records, or ends the session.
    pub(crate) async fn share_acknowledge(
        &self,
        who: &ShareWho<'_>,
        said: Option<&ShareSaid>,
    ) -> Result<(), ClientError> {
        self.kafka()?.share_acknowledge(who, said).await
    }

    /// Says that a member of a group lives, or goes.
    pub(crate) async fn heartbeat(&self, beat: &Beat<'_>) -> Result<Told, ClientError> {
        self.kafka()?.heartbeat(beat).await
    }

    /// Says how far a group has read, in the name of a member: group, member and epoch.
    pub(crate) async fn commit(
        &self,
        member: (&str, &str, i32),
        offsets: &[GroupOffset],
    ) -> Result<(), ClientError> {
        self.kafka()?.commit(member, offsets).await
    }

    /// Forgets a group.
    pub(crate) async fn delete_group(&self, group: &str) -> Result<(), ClientError> {
        self.kafka()?.delete_group(group).await
    }

    /// The quorum behind the metadata.
    pub(crate) async fn add_coordinator(
        &self,
        id: i32,
        address: (&str, u16),
    ) -> Result<(), ClientError> {
        self.kafka()?.add_coordinator(id, address).await
    }

    pub(crate) async fn remove_coordinator(&self, id: i32) -> Result<(), ClientError> {
        self.kafka()?.remove_coordinator(id).await
    }

    pub(crate) async fn describe_quorum(&self) -> Result<Vec<QuorumMember>, ClientError> {
        self.kafka()?.describe_quorum().await
    }

    /// The level of the cluster's formats.
    pub(crate) async fn formats(&self) -> Result<Option<Formats>, ClientError> {
        self.kafka()?.formats().await
    }

    /// Raises it, or says why that cannot be.
    pub(crate) async fn raise_formats(&self, level: i16, dry_run: bool) -> Result<(), ClientError> {
        self.kafka()?.raise_formats(level, dry_run).await
    }

    /// The size of every partition that this broker holds.
    pub(crate) async fn log_bytes(&self) -> Result<Vec<(Place, u64)>, ClientError> {
        self.kafka()?.log_bytes().await
    }

    /// Partitions that are moving.
    pub(crate) async fn moving(&self) -> Result<Vec<Moving>, ClientError> {
        self.kafka()?.moving().await
    }

    /// Gives partitions to other brokers.
    pub(crate) async fn reassign(
        &self,
        moves: &[(Place, Option<Vec<i32>>)],
    ) -> Result<(), ClientError> {
        self.kafka()?.reassign(moves).await
    }

    /// Who may log in, and how.
    pub(crate) async fn list_users(
        &self,
    ) -> Result<BTreeMap<String, Vec<&'static str>>, ClientError> {
        self.kafka()?.list_users().await
    }

    /// Gives a user new credentials.
    pub(crate) async fn set_credentials(
        &self,
        user: &str,
        new: &[NewCredential],
    ) -> Result<(), ClientError> {
        self.kafka()?.set_credentials(user, new).await
    }

    /// Takes a user's credentials away.
    pub(crate) async fn remove_user(&self, user: &str) -> Result<(), ClientError> {
        self.kafka()?.remove_user(user).await
    }

    /// Holds elections.
    pub(crate) async fn elect(&self, places: Option<&[Place]>) -> Result<usize, ClientError> {
        self.kafka()?.elect(places).await
    }

    /// Rules that say who may do what.
    pub(crate) async fn list_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>, ClientError> {
        self.kafka()?.list_acls(filter).await
    }

    /// Adds some.
    pub(crate) async fn create_acls(&self, acls: &[Acl]) -> Result<(), ClientError> {
        self.kafka()?.create_acls(acls).await
    }

    /// Removes some.
    pub(crate) async fn delete_acls(&self, filters: &[AclFilter]) -> Result<Vec<Acl>, ClientError> {
        self.kafka()?.delete_acls(filters).await
    }

    /// Groups, replicas and rights are spoken of in Kafka's protocol only.
    fn kafka(&self) -> Result<&kafka::Speaker, ClientError> {
        match &self.speaker {
            Speaker::Kafka(speaker) => Ok(speaker),
            Speaker::Native(_) => Err(ClientError::Config(
                "this is managed in Kafka's protocol: use --protocol kafka and its port".to_owned(),
            )),
        }
    }

    /// Raises a partition's log start to `offset` (-1: its end); answers where it then begins.
    pub(crate) async fn delete_records(
        &self,
        part: &OffsetPart,
        offset: i64,
    ) -> Result<Result<i64, Verdict>, ClientError> {
        each!(self, speaker => speaker.delete_records(part, offset).await)
    }
}
