//! Requests by API, and error codes in responses by API and code.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use openmetrics::{Page, snake_case};
use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::native::Kind;

use crate::shard::Shard;

/// Kafka's API keys are below this number. Corelog's own keys are mapped to the slots above it.
const STANDARD_KEYS: usize = 128;
const SLOTS: usize = 256;

/// An API of either wire protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AnyApi {
    Kafka(Api),
    Native(Kind),
}

impl AnyApi {
    fn all() -> impl Iterator<Item = Self> {
        let kafka = Api::ALL.iter().copied().map(Self::Kafka);
        kafka.chain(Kind::ALL.iter().copied().map(Self::Native))
    }

    fn slot(self) -> usize {
        match self {
            Self::Kafka(api) if (api as usize) < STANDARD_KEYS => api as usize,
            Self::Kafka(api) => STANDARD_KEYS + api as usize % STANDARD_KEYS,
            Self::Native(kind) => SLOTS + kind as usize % SLOTS,
        }
    }

    /// The values of the labels `api` and `protocol`.
    fn labels(self) -> (String, &'static str) {
        match self {
            Self::Kafka(api) => (snake_case(api.name()), "kafka"),
            Self::Native(kind) => (snake_case(&format!("{kind:?}")), "native"),
        }
    }
}

/// One shard's counts.
pub(crate) struct ApiCounts {
    requests: [Cell<u64>; 2 * SLOTS],
    errors: RefCell<BTreeMap<(AnyApi, ErrorCode), u64>>,
}

impl Default for ApiCounts {
    fn default() -> Self {
        Self { requests: std::array::from_fn(|_| Cell::new(0)), errors: RefCell::default() }
    }
}

impl ApiCounts {
    /// Counts a request.
    #[inline]
    pub(crate) fn request(&self, api: AnyApi) {
        self.requests[api.slot()].update(|count| count.wrapping_add(1));
    }

    /// Counts an error code in a response, unless it is `NONE`.
    #[inline]
    pub(crate) fn outcome(&self, api: AnyApi, code: ErrorCode) {
        if code != ErrorCode::None {
            self.error(api, code);
        }
    }

    #[cold]
    fn error(&self, api: AnyApi, code: ErrorCode) {
        *self.errors.borrow_mut().entry((api, code)).or_default() += 1;
    }

    /// The number of error codes counted so far.
    pub(crate) fn errors(&self) -> u64 {
        self.errors.borrow().values().sum()
    }
}

/// Adds the counts that are not zero.
pub(crate) fn collect(shard: &Shard, page: &mut Page) {
    let counts = &shard.metrics.apis;
    for api in AnyApi::all().filter(|api| counts.requests[api.slot()].get() > 0) {
        let (name, protocol) = api.labels();
        page.counter(
            "corelog_api_requests_total",
            "Requests by API.",
            &[("api", &name), ("protocol", &protocol)],
            counts.requests[api.slot()].get() as f64,
        );
    }
    for ((api, code), count) in counts.errors.borrow().iter() {
        let (name, protocol) = api.labels();
        page.counter(
            "corelog_api_errors_total",
            "Error codes in responses; a response can have one for each partition or resource.",
            &[("api", &name), ("protocol", &protocol), ("error", &code.name())],
            *count as f64,
        );
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_api_has_a_slot_of_its_own() {
        let slots: BTreeSet<usize> = AnyApi::all().map(AnyApi::slot).collect();
        assert_eq!(slots.len(), AnyApi::all().count());
    }
}
