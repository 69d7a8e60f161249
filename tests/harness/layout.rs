//! Fetches partition leaders and ISRs from a broker with a Kafka Metadata request.

use std::io;
use std::net::SocketAddr;

use crate::wire::{Bytes, METADATA, RawResponse, Wire};

/// An old, non-flexible Metadata version; the first that includes leader epochs.
const VERSION: i16 = 7;

/// Metadata of one partition. Replicas are given as broker ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Partition {
    pub topic: String,
    pub index: i64,
    /// The leader's broker id; negative if there is no leader.
    pub leader: i64,
    pub leader_epoch: i64,
    pub replicas: Vec<i64>,
    pub in_sync: Vec<i64>,
}

impl Partition {
    /// Returns whether the partition has a leader and all replicas are in sync.
    pub fn is_healthy(&self) -> bool {
        self.leader >= 0 && self.in_sync.len() == self.replicas.len()
    }
}

/// Fetches the metadata of all partitions from `broker`.
///
/// # Errors
/// Fails if the broker does not respond.
pub fn fetch(broker: SocketAddr) -> io::Result<Vec<Partition>> {
    let (_, mut response) = metadata(broker)?;
    let mut partitions = Vec::new();
    for _ in 0..response.i32()? {
        response.i16()?;
        let topic = response.text()?.unwrap_or_default();
        response.i8()?;
        for _ in 0..response.i32()? {
            response.i16()?;
            let index = response.i32()?;
            let (leader, leader_epoch) = (response.i32()?, response.i32()?);
            let (replicas, in_sync) = (numbers(&mut response)?, numbers(&mut response)?);
            let _offline = numbers(&mut response)?;
            let topic = topic.clone();
            partitions.push(Partition { topic, index, leader, leader_epoch, replicas, in_sync });
        }
    }
    Ok(partitions)
}

/// Returns the broker ids that `broker` advertises to clients.
///
/// # Errors
/// Fails if the broker does not respond.
pub fn brokers(broker: SocketAddr) -> io::Result<Vec<i64>> {
    Ok(metadata(broker)?.0)
}

/// Returns the broker ids, and the response positioned at its topic array.
fn metadata(broker: SocketAddr) -> io::Result<(Vec<i64>, RawResponse)> {
    let every_topic = Bytes::default().i32(-1).i8(0);
    let mut response = Wire::connect_to(broker)?.call(METADATA, VERSION, &every_topic)?;
    response.i32()?;
    let mut brokers = Vec::new();
    for _ in 0..response.i32()? {
        brokers.push(response.i32()?);
        response.text()?;
        response.i32()?;
        response.text()?;
    }
    response.text()?;
    response.i32()?;
    Ok((brokers, response))
}

fn numbers(response: &mut RawResponse) -> io::Result<Vec<i64>> {
    (0..response.i32()?).map(|_| response.i32()).collect()
}
