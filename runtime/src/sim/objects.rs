//! A simulated object store that stalls, fails, loses responses and corrupts reads.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;

use crate::objects::{LIST_PAGE_OBJECTS, ObjectError, ObjectInfo};
use crate::{TaskClass, World};

const STALL: Duration = Duration::from_secs(8);

/// The faults of a simulated object store. Each is the percentage of requests that it affects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ObjectFaults {
    /// The request fails without any effect.
    pub fail: u64,
    /// The request takes several seconds.
    pub stall: u64,
    /// A write or deletion is reported as timed out, and takes effect up to several seconds later.
    pub lose_response: u64,
    /// A read returns one wrong bit.
    pub corrupt: u64,
}

/// The contents of a simulated object store, shared by all nodes. Cheap to clone.
#[derive(Clone, Default)]
pub struct SimObjects(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    failing_suffix: Option<&'static str>,
    objects: BTreeMap<String, Bytes>,
    faults: ObjectFaults,
    requests: u64,
}

fn happens(world: &World, percent: u64) -> bool {
    world.random() % 100 < percent
}

impl SimObjects {
    /// Sets the faults of later requests.
    pub fn set_faults(&self, faults: ObjectFaults) {
        self.state().faults = faults;
    }

    /// Makes every write of a key that ends with `suffix` fail, until it is `None` again.
    pub fn fail_writes(&self, suffix: Option<&'static str>) {
        self.state().failing_suffix = suffix;
    }

    /// The faults that apply now.
    pub fn faults(&self) -> ObjectFaults {
        self.state().faults
    }

    /// Gives a test direct access to the objects, by key.
    pub fn with_objects<T>(&self, with: impl FnOnce(&mut BTreeMap<String, Bytes>) -> T) -> T {
        with(&mut self.state().objects)
    }

    /// The number of requests so far.
    pub fn requests(&self) -> u64 {
        self.state().requests
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the request's latency, and returns the faults that apply to the request.
    async fn begin(&self, world: &World) -> Result<ObjectFaults, ObjectError> {
        self.state().requests += 1;
        let faults = self.state().faults;
        world.sleep(Duration::from_millis(5 + world.random() % 50)).await;
        if happens(world, faults.stall) {
            world.sleep(STALL).await;
        }
        if happens(world, faults.fail) {
            return Err(ObjectError::Retriable("simulated failure".to_owned()));
        }
        Ok(faults)
    }

    async fn change(
        &self,
        world: &World,
        change: impl FnOnce(&mut State) + 'static,
    ) -> Result<(), ObjectError> {
        let faults = self.begin(world).await?;
        if !happens(world, faults.lose_response) {
            change(&mut self.state());
            return Ok(());
        }
        let (store, clock) = (self.clone(), world.clone());
        let delay = Duration::from_millis(world.random() % 3_000);
        world.spawn(TaskClass::Background, async move {
            clock.sleep(delay).await;
            change(&mut store.state());
        });
        Err(ObjectError::Timeout)
    }

    pub(crate) async fn put(
        &self,
        world: &World,
        key: &str,
        pieces: &[Bytes],
    ) -> Result<(), ObjectError> {
        if self.state().failing_suffix.is_some_and(|it| key.ends_with(it)) {
            return Err(ObjectError::Retriable("simulated failure".to_owned()));
        }
        let (key, bytes) = (key.to_owned(), Bytes::from(pieces.concat()));
        self.change(world, move |state| drop(state.objects.insert(key, bytes))).await
    }

    pub(crate) async fn delete(&self, world: &World, keys: Vec<String>) -> Result<(), ObjectError> {
        let delete = move |state: &mut State| {
            keys.iter().for_each(|key| drop(state.objects.remove(key)));
        };
        self.change(world, delete).await
    }

    pub(crate) async fn get_range(
        &self,
        world: &World,
        key: &str,
        range: Range<u64>,
    ) -> Result<Bytes, ObjectError> {
        let faults = self.begin(world).await?;
        let object = self.state().objects.get(key).cloned().ok_or(ObjectError::NotFound)?;
        let end = object.len().min(range.end as usize);
        let mut bytes = object[end.min(range.start as usize)..end].to_vec();
        if !bytes.is_empty() && happens(world, faults.corrupt) {
            let at = world.random() as usize % bytes.len();
            bytes[at] ^= 1;
        }
        Ok(bytes.into())
    }

    pub(crate) async fn list(
        &self,
        world: &World,
        directory: &str,
        after: Option<&str>,
    ) -> Result<Vec<ObjectInfo>, ObjectError> {
        self.begin(world).await?;
        let (prefix, state) = (format!("{directory}/"), self.state());
        let below = state.objects.range(prefix.clone()..);
        let listed = below
            .take_while(|(key, _)| key.starts_with(&prefix))
            .filter(|(key, _)| Some(key.as_str()) > after)
            .map(|(key, bytes)| ObjectInfo { key: key.clone(), bytes: bytes.len() as u64 });
        Ok(listed.take(LIST_PAGE_OBJECTS).collect())
    }
}
