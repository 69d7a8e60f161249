//! Records what a restore is about to change (`docs/internals/format.md`, section 9.6).
//!
//! A change to the cluster and the marker that records it are not atomic. If a restore stops
//! between the two, the next one cannot tell a missing ACL that was never created from one that the
//! operator has revoked. Such an item is in doubt, and only the operator can decide about it.

use std::collections::BTreeSet;
use std::fmt;

use super::{Restore, RestoreError, markers};
use crate::tiering::ReadError;
use crate::{ClientError, ErrorCode};

/// The most items in one marker object. This keeps the object below the size limit for reading it,
/// even with the longest group ids.
const ITEMS_PER_MARKER: usize = 1_000;

/// A kind of item that a restore creates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ItemKind {
    /// Configs and quotas.
    Settings,
    /// ACLs.
    Acls,
    /// Topics.
    Topics,
    /// The offsets of groups.
    Offsets,
    /// SCRAM users.
    Users,
}

impl ItemKind {
    /// All kinds, in the order in which they are restored.
    pub const ALL: [Self; 5] =
        [Self::Settings, Self::Acls, Self::Topics, Self::Offsets, Self::Users];

    /// The name on the command line and in the store.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Settings => "settings",
            Self::Acls => "acls",
            Self::Topics => "topics",
            Self::Offsets => "offsets",
            Self::Users => "users",
        }
    }
}

impl fmt::Display for ItemKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

/// The stored list of the items that this restore is about to create.
pub(super) struct Intent {
    /// The key and the items of each marker.
    markers: Vec<(String, BTreeSet<String>)>,
}

/// Whether the cluster has certainly not applied an atomic request. After a timeout it may have.
/// Requests for several offsets, quotas or users are not atomic, and fail if any part does.
pub(super) fn is_refused(outcome: &Result<(), ClientError>) -> bool {
    matches!(outcome, Err(ClientError::Rejected { code, .. })
        if !code.retriable() && *code != ErrorCode::UnknownServerError)
}

impl Restore<'_> {
    fn intents_directory(&self, kind: ItemKind) -> String {
        markers::key(&self.own_id, &format!("intents/{kind}"))
    }

    /// The items that earlier restores into this cluster may have created, from any lost cluster.
    pub(super) async fn attempted(&self, kind: ItemKind) -> Result<BTreeSet<String>, ReadError> {
        let lists: Vec<((), Vec<String>)> =
            self.read_markers(&self.intents_directory(kind), |_| Some(())).await?;
        Ok(lists.into_iter().flat_map(|it| it.1).collect())
    }

    /// Records in the store that `items` are about to be created, and when. Await it before sending
    /// any request that creates one.
    pub(super) async fn begin_change(
        &self,
        kind: ItemKind,
        items: impl IntoIterator<Item = String>,
    ) -> Result<Intent, ReadError> {
        let intent = self.write_intent(kind, items).await?;
        if !intent.markers.is_empty() {
            self.mark_time().await?;
        }
        Ok(intent)
    }

    /// Lists `items` in the store. Also called for items that the cluster already has, so that a
    /// later run asks before it restores one that the operator has deleted.
    pub(super) async fn write_intent(
        &self,
        kind: ItemKind,
        items: impl IntoIterator<Item = String>,
    ) -> Result<Intent, ReadError> {
        let (items, mut markers) = (Vec::from_iter(BTreeSet::from_iter(items)), Vec::new());
        for items in items.chunks(ITEMS_PER_MARKER) {
            let key = self.add_marker(&self.intents_directory(kind), &items).await?;
            markers.push((key, items.iter().cloned().collect()));
        }
        Ok(Intent { markers })
    }

    /// Removes the items that were certainly not created, so that the next restore tries them again
    /// without asking.
    pub(super) async fn withdraw(
        &self,
        intent: Intent,
        refused: &BTreeSet<String>,
    ) -> Result<(), ReadError> {
        for (key, items) in intent.markers.iter().filter(|it| !it.1.is_disjoint(refused)) {
            self.write_marker(key, &(items - refused)).await?;
        }
        Ok(())
    }

    /// Applies the operator's decision to the items in doubt, which are given as text for the
    /// operator. Returns a line of the report for each if they are to be skipped, and none if they
    /// are to be restored.
    pub(super) fn skipped(
        &self,
        kind: ItemKind,
        items: impl IntoIterator<Item = String>,
    ) -> Result<Vec<String>, RestoreError> {
        let items = Vec::from_iter(items);
        if items.is_empty() || self.options.skip_in_doubt.contains(&kind) {
            Ok(items.iter().map(|it| format!("{it}: in doubt, and skipped as requested")).collect())
        } else if self.options.restore_in_doubt.contains(&kind) {
            Ok(Vec::new())
        } else {
            Err(RestoreError::InDoubt { kind, items })
        }
    }
}
