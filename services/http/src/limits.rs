//! Limits that keep one client from using up what all clients share.
#![expect(clippy::disallowed_types, reason = "shared by service threads, never by a shard")]

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// Sign-ins in progress. Each holds a connection to a broker, for up to 5 s if it fails.
const MAX_SIGN_INS: usize = 64;
const MAX_SIGN_INS_PER_ADDRESS: usize = 4;
const MAX_RESULTS: usize = 4096;
/// User names are truncated to this length for tracking.
const MAX_NAME_BYTES: usize = 128;

/// A semaphore of which each key, such as a client address, can hold only a part.
pub struct KeyedSemaphore<K> {
    total: Arc<Semaphore>,
    per_key: usize,
    keys: Mutex<BTreeMap<K, Weak<Semaphore>>>,
}

/// Permits of a [`KeyedSemaphore`], which are released when it is dropped.
pub struct KeyedPermit {
    _permits: [OwnedSemaphorePermit; 2],
}

impl<K: Ord> KeyedSemaphore<K> {
    /// Creates `total` permits, of which one key may hold `per_key`.
    pub fn new(total: usize, per_key: usize) -> Self {
        Self { total: Arc::new(Semaphore::new(total)), per_key, keys: Mutex::default() }
    }

    /// Waits for `count` permits, at most `per_key`. A key at its own limit delays no other key.
    pub async fn acquire(&self, key: K, count: u32) -> KeyedPermit {
        let own = self.semaphore(key).acquire_many_owned(count).await;
        let total = Arc::clone(&self.total).acquire_many_owned(count).await;
        KeyedPermit { _permits: [own, total].map(|it| it.expect("no semaphore is ever closed")) }
    }

    /// Like [`Self::acquire`], but returns `None` instead of waiting.
    pub(crate) fn try_acquire(&self, key: K, count: u32) -> Option<KeyedPermit> {
        let own = self.semaphore(key).try_acquire_many_owned(count).ok()?;
        let total = Arc::clone(&self.total).try_acquire_many_owned(count).ok()?;
        Some(KeyedPermit { _permits: [own, total] })
    }

    fn semaphore(&self, key: K) -> Arc<Semaphore> {
        let mut keys = lock(&self.keys);
        keys.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            keys.retain(|_, it| it.strong_count() > 0);
            let semaphore = Arc::new(Semaphore::new(self.per_key));
            keys.insert(key, Arc::downgrade(&semaphore));
            semaphore
        })
    }
}

/// Limits the credentials that a service checks with a broker at the same time.
///
/// A broker limits wrong passwords by address, and all of a service's callers reach it from one
/// address. Unless a user's last sign-in from an address succeeded, that address therefore takes
/// turns with others here, which keeps the service below the broker's limit for the real user.
pub struct SignInLimiter {
    users: KeyedSemaphore<(String, Queue)>,
    addresses: KeyedSemaphore<IpAddr>,
    /// The time of the last sign-in of a user from an address, and whether it succeeded.
    results: Mutex<BTreeMap<(String, IpAddr), (Instant, bool)>>,
}

/// The sign-ins of a user that are checked one at a time.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Queue {
    Address(IpAddr),
    NewAddresses,
    FailedAddresses,
}

/// The permission to check one set of credentials. Hold it until the broker has responded.
pub struct SignInPermit {
    limiter: Arc<SignInLimiter>,
    key: (String, IpAddr),
    _permits: Vec<KeyedPermit>,
}

impl Default for SignInLimiter {
    fn default() -> Self {
        Self {
            users: KeyedSemaphore::new(Semaphore::MAX_PERMITS, 1),
            addresses: KeyedSemaphore::new(MAX_SIGN_INS, MAX_SIGN_INS_PER_ADDRESS),
            results: Mutex::default(),
        }
    }
}

impl SignInLimiter {
    /// Waits until the credentials that `address` has sent for `user` may be checked.
    pub async fn acquire(self: &Arc<Self>, user: &str, address: IpAddr) -> SignInPermit {
        let user = &user[..user.floor_char_boundary(MAX_NAME_BYTES)];
        let key = (user.to_owned(), address);
        let turn = |queue| self.users.acquire((user.to_owned(), queue), 1);
        let mut permits = vec![turn(Queue::Address(address)).await];
        let has_succeeded = lock(&self.results).get(&key).map(|(_, is_success)| *is_success);
        match has_succeeded {
            Some(true) => {}
            Some(false) => permits.push(turn(Queue::FailedAddresses).await),
            None => permits.push(turn(Queue::NewAddresses).await),
        }
        permits.push(self.addresses.acquire(address, 1).await);
        SignInPermit { limiter: Arc::clone(self), key, _permits: permits }
    }
}

impl SignInPermit {
    /// Records whether the broker accepted the credentials, and releases the permit.
    pub fn finish(self, is_success: bool) {
        let mut results = lock(&self.limiter.results);
        results.insert(self.key, (Instant::now(), is_success));
        if results.len() > MAX_RESULTS {
            // Failures go first, because any client can cause them.
            let oldest =
                results.values().copied().min_by_key(|(at, is_success)| (*is_success, *at));
            results.retain(|_, result| Some(*result) != oldest);
        }
    }
}

/// The tasks of a listener's connections, by client address and oldest first.
#[derive(Default)]
pub(crate) struct Connections {
    tasks: BTreeMap<IpAddr, Vec<AbortHandle>>,
    /// Includes ended tasks, which are removed only when this reaches the limit.
    count: usize,
}

/// What happens to a new connection.
pub(crate) enum Admission {
    Accepted,
    /// Accepted in place of a connection of this address, which has been closed.
    Replaces(IpAddr),
    Rejected,
}

impl Connections {
    /// At the limit, the address with the most connections loses one to an address with fewer.
    /// Unlike a fixed limit per address, this lets a proxy use all of them.
    pub(crate) fn admit(&mut self, address: IpAddr, limit: usize) -> Admission {
        if self.count >= limit {
            self.tasks.retain(|_, tasks| {
                tasks.retain(|task| !task.is_finished());
                !tasks.is_empty()
            });
            self.count = self.tasks.values().map(Vec::len).sum();
        }
        if self.count < limit {
            return Admission::Accepted;
        }
        let own = self.tasks.get(&address).map_or(0, Vec::len);
        match self.tasks.iter_mut().max_by_key(|(_, tasks)| tasks.len()) {
            Some((largest, tasks)) if tasks.len() > own + 1 => {
                tasks.remove(0).abort();
                Admission::Replaces(*largest)
            }
            _ => Admission::Rejected,
        }
    }

    pub(crate) fn insert(&mut self, address: IpAddr, task: AbortHandle) {
        self.count += 1;
        self.tasks.entry(address).or_default().push(task);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    #[test]
    fn wrong_passwords_take_turns_and_leave_capacity_for_other_addresses() {
        let limiter = Arc::new(SignInLimiter::default());
        let try_acquire = |user: &str, host: u8| {
            block_on(poll_once(limiter.acquire(user, IpAddr::from([10, 0, 0, host]))))
        };
        let held: Vec<_> = (0..280).filter_map(|it| try_acquire(&it.to_string(), 1)).collect();
        assert_eq!(held.len(), MAX_SIGN_INS_PER_ADDRESS);

        for host in [2, 3, 6] {
            let permit = try_acquire("alice", host).unwrap();
            assert!(try_acquire("alice", host).is_none());
            permit.finish(host == 6);
        }
        let _guess = try_acquire("alice", 2).unwrap();
        assert!(try_acquire("alice", 3).is_none());
        let _first_attempt = try_acquire("alice", 4).unwrap();
        assert!(try_acquire("alice", 5).is_none());
        assert!(try_acquire("alice", 6).is_some() && try_acquire("bob", 3).is_some());
    }
}
