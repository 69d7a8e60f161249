//! Fetches a snapshot's data from the leader before the snapshot message is passed to Raft.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::Peer;
use protocol::native::Frame;
use protocol::native::quorum::{SnapshotPiece, SnapshotPieceResponse};
use runtime::TaskClass;

use crate::consensus::{Message, SnapshotOffer};
use crate::node::Node;
use crate::snapshot::{self, FILE_BYTES_MAX, Snapshot};

const PIECE_BYTES: u32 = 4 << 20;
const PIECE_TIMEOUT: Duration = Duration::from_secs(10);

/// A fetched snapshot, both decoded and as raw bytes.
#[derive(Debug, Clone)]
pub(crate) struct FetchedSnapshot {
    pub(crate) snapshot: Snapshot,
    pub(crate) bytes: Bytes,
}

impl Node {
    /// Fetches the offered snapshot and then processes `message`, which carried the offer. Offers
    /// are ignored while a fetch is running; the leader repeats them.
    pub(crate) fn fetch(self: &Rc<Self>, offer: SnapshotOffer, message: Message) {
        let Some(peer) = self.links.peer(offer.from) else { return };
        if self.fetching.replace(true) {
            return;
        }
        let node = Rc::clone(self);
        self.world.spawn(TaskClass::Serve, async move {
            match fetch_all(&peer, offer).await {
                Ok(fetched) => {
                    *node.fetched.borrow_mut() = Some(fetched);
                    node.step(message);
                }
                Err(why) => {
                    tracing::info!(index = offer.index, "a snapshot could not be fetched: {why}");
                }
            }
            node.fetching.set(false);
        });
    }
}

async fn fetch_all(peer: &Peer, offer: SnapshotOffer) -> Result<FetchedSnapshot, String> {
    let mut bytes = Vec::new();
    loop {
        let position = bytes.len() as u64;
        let request = SnapshotPiece { index: offer.index, position, bytes_max: PIECE_BYTES };
        let call = peer.call(PIECE_TIMEOUT, Vec::new(), |id, encoder| request.encode(id, encoder));
        let response = call.await.map_err(|error| error.to_string())?;
        let frame = Frame::parse(&response).map_err(|error| error.to_string())?;
        let piece = SnapshotPieceResponse::read(&frame).map_err(|error| error.to_string())?;
        if piece.file_bytes > FILE_BYTES_MAX as u64 {
            return Err(format!("snapshot size of {} bytes exceeds the limit", piece.file_bytes));
        }
        bytes.extend_from_slice(frame.payload());
        if bytes.len() as u64 == piece.file_bytes && !bytes.is_empty() {
            break;
        }
        if frame.payload().is_empty() || bytes.len() as u64 > piece.file_bytes {
            return Err("the leader has deleted or replaced the snapshot".to_owned());
        }
    }
    let snapshot = snapshot::decode(&bytes).map_err(|error| error.to_string())?;
    if (snapshot.index, snapshot.term) != (offer.index, offer.term) {
        return Err("the snapshot's index or term does not match the offer".to_owned());
    }
    Ok(FetchedSnapshot { snapshot, bytes: Bytes::from(bytes) })
}
