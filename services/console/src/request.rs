//! What a handler gets: the parameters, the body, and a client that acts as the caller.

use std::cell::{OnceCell, RefCell};
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;
use std::str::FromStr;
use std::sync::Weak;
use std::time::Duration;

use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method};
use axum::response::Response;
use bytes::Bytes;
use client::{Admin, AuthorizedResource};
use inspect::Query;
use serde::de::{self, DeserializeOwned, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use service_http::{Caller, KeyedPermit};
use utoipa::{IntoParams, ToSchema};

use crate::Console;
use crate::error::{Error, Result};
use crate::sessions::Identity;

/// A broker that takes longer is named in the warnings of a partial response.
const BROKER_TIMEOUT: Duration = Duration::from_secs(2);
/// Repeated reads of one topic, as in a live view, share an audit entry for this long.
const AUDIT_INTERVAL: Duration = Duration::from_secs(60);
const MAX_WARNINGS: usize = 20;
const MAX_PAGE_ROWS: usize = 1000;

/// A signed 64-bit integer as a decimal string, because JavaScript rounds large numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, ToSchema)]
#[schema(value_type = String, pattern = "^-?[0-9]{1,19}$")]
pub(crate) struct Int64(pub(crate) i64);

impl Serialize for Int64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Int64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Int64Visitor)
    }
}

struct Int64Visitor;

impl Visitor<'_> for Int64Visitor {
    type Value = Int64;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a 64-bit integer")
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Int64, E> {
        Ok(Int64(number))
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Int64, E> {
        number
            .try_into()
            .map(Int64)
            .map_err(|_invalid| E::invalid_value(Unexpected::Unsigned(number), &self))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Int64, E> {
        text.parse()
            .map(Int64)
            .map_err(|_invalid| E::invalid_value(Unexpected::Other("text"), &self))
    }
}

/// The query parameters of every list.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ListParams {
    /// Only rows whose name contains this text, in any case.
    q: Option<String>,
    /// The field to sort by. A leading `-` reverses the order.
    sort: Option<String>,
    /// The number of rows to skip.
    offset: Option<u32>,
    /// The number of rows to return: 100 by default, and at most 1,000.
    #[param(maximum = 1000)]
    limit: Option<u32>,
}

/// A field that a list can be sorted by, and its value in a row.
pub(crate) type SortKey<T> = (&'static str, fn(&T) -> f64);

impl ListParams {
    pub(crate) fn matches(&self, name: &str) -> bool {
        self.q.as_ref().is_none_or(|text| name.to_lowercase().contains(text))
    }

    /// Sorts `rows`, which are in name order, and keeps the requested page. Returns the total.
    pub(crate) fn page<T>(&self, rows: &mut Vec<T>, keys: &[SortKey<T>]) -> Result<usize> {
        let sort = self.sort.as_deref().unwrap_or("name");
        let (field, sign) = sort.strip_prefix('-').map_or((sort, 1.0), |field| (field, -1.0));
        let key = keys.iter().find(|key| key.0 == field).map(|key| key.1);
        if key.is_none() && field != "name" {
            let fields: String = keys.iter().flat_map(|key| [", ", key.0]).collect();
            return Err(Error::invalid(format_args!("sort must be one of name{fields}")));
        }
        let values = rows.iter().enumerate().map(|(at, row)| key.map_or(at as f64, |key| key(row)));
        let order = self.order(&values.map(|value| sign * value).collect::<Vec<_>>());
        let mut all: Vec<Option<T>> = rows.drain(..).map(Some).collect();
        rows.extend(order.into_iter().filter_map(|at| all[at].take()));
        Ok(all.len())
    }

    /// The indexes of the page's rows. Not generic, so that one sort serves all lists.
    fn order(&self, values: &[f64]) -> Vec<usize> {
        let mut order: Vec<usize> = (0..values.len()).collect();
        order.sort_by(|a, b| values[*a].total_cmp(&values[*b]));
        let (offset, limit) = (self.offset.unwrap_or(0), self.limit.unwrap_or(100));
        order.into_iter().skip(offset as usize).take(limit as usize).collect()
    }
}

pub(crate) struct Request {
    pub(crate) console: Rc<Console>,
    pub(crate) identity: Rc<Identity>,
    pub(crate) admin: Admin,
    pub(crate) head: Parts,
    /// The decoded values of the path's parameters, in order.
    path: Vec<String>,
    query: Vec<(String, String)>,
    body: Bytes,
    warnings: RefCell<Vec<String>>,
    /// Held to the end of the request, which may keep the records that it has read.
    reader_permit: OnceCell<KeyedPermit>,
}

/// The source address of a request.
pub(crate) fn host(head: &Parts) -> IpAddr {
    head.extensions.get::<Caller>().map_or(Ipv4Addr::UNSPECIFIED.into(), |it| it.host)
}

pub(crate) fn parse_body<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    serde_json::from_slice(body).map_err(|it| Error::invalid(format_args!("invalid body: {it}")))
}

pub(crate) fn json_response(json: impl Into<Bytes>) -> Response {
    let mut response = Response::new(json.into().into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Exists while the client waits for the response. A request has a weak reference to it.
pub(crate) struct Waiting;

impl Request {
    /// Returns a check for any thread, which fails once the client no longer waits for a response.
    pub(crate) fn cancellation_check(&self) -> impl Fn() -> Result<()> + Send + use<> {
        let waiting = self.head.extensions.get::<Weak<Waiting>>().cloned().unwrap_or_default();
        move || match waiting.strong_count() {
            0 => Err(Error::new(408, "the request was cancelled")),
            _ => Ok(()),
        }
    }

    pub(crate) fn limit_key(&self) -> String {
        let principal = format!("User:{}", self.identity.user());
        Caller { principal, host: host(&self.head) }.limit_key()
    }

    /// Waits until this request may read or encode records. Fails with 429 after 10 s.
    pub(crate) async fn acquire_reader_permit(&self) -> Result<()> {
        if self.reader_permit.get().is_none() {
            let permit = self.console.readers.acquire(self.limit_key(), 1);
            let Ok(permit) = self.console.world.timeout(Duration::from_secs(10), permit).await
            else {
                return Err(Error::new(429, "too many requests are reading records; try again"));
            };
            self.reader_permit.get_or_init(|| permit);
        }
        self.cancellation_check()()
    }

    /// Runs `work` on another thread, so that it does not delay other requests.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        self.console.world.blocking(work).await.map_err(|error| Error::new(500, error))
    }

    pub(crate) fn new(
        console: Rc<Console>,
        identity: Rc<Identity>,
        head: Parts,
        path: Vec<String>,
        body: Bytes,
    ) -> Self {
        let query = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes());
        let query = query.into_owned().collect();
        let cluster = if head.method == Method::GET { &identity.queries } else { &identity.data };
        let admin = Admin::new(cluster);
        let (warnings, reader_permit) = Default::default();
        Self { console, identity, admin, head, path, query, body, warnings, reader_permit }
    }

    /// The path parameter at `index`.
    pub(crate) fn path(&self, index: usize) -> &str {
        self.path.get(index).map_or("", String::as_str)
    }

    pub(crate) fn path_number<T: FromStr>(&self, index: usize) -> Result<T> {
        let text = self.path(index);
        let invalid = |_| Error::invalid(format_args!("{text:?} in the path must be a number"));
        text.parse().map_err(invalid)
    }

    /// A query parameter. An empty one counts as absent.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.exact_text(name).filter(|it| !it.is_empty())
    }

    /// A query parameter that can be empty.
    pub(crate) fn exact_text(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|it| it.0 == name).map(|it| it.1.as_str())
    }

    pub(crate) fn parameter<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Option<T>> {
        let parsed = self.text(name).map(str::parse).transpose();
        parsed.map_err(|error| Error::invalid(format_args!("invalid parameter {name}: {error}")))
    }

    pub(crate) fn flag(&self, name: &str) -> Result<bool> {
        Ok(self.parameter(name)?.unwrap_or(false))
    }

    pub(crate) fn list(&self) -> Result<ListParams> {
        let limit = self.parameter("limit")?;
        if limit.is_some_and(|limit: u32| limit as usize > MAX_PAGE_ROWS) {
            return Err(Error::invalid(format_args!("limit must be at most {MAX_PAGE_ROWS}")));
        }
        Ok(ListParams {
            q: self.text("q").map(str::to_lowercase),
            sort: self.text("sort").map(str::to_owned),
            offset: self.parameter("offset")?,
            limit,
        })
    }

    pub(crate) fn body<T: DeserializeOwned>(&self) -> Result<T> {
        parse_body(&self.body)
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.console.world.wall_ms()
    }

    /// Adds a sentence to the `warnings` of the response.
    pub(crate) fn warn(&self, warning: String) {
        let mut warnings = self.warnings.borrow_mut();
        if warnings.len() < MAX_WARNINGS && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }

    /// The value of a part of the response that may be missing. A denial is silent, because the
    /// page shows the user's permissions; another failure becomes a warning.
    pub(crate) fn optional<T>(&self, what: &str, result: Result<T, impl Into<Error>>) -> Option<T> {
        let error: Error = match result {
            Ok(value) => return Some(value),
            Err(error) => error.into(),
        };
        if !matches!(error.status(), 403 | 404) {
            self.warn(format!("Could not load {what}: {}", error.0));
        }
        None
    }

    /// Serializes `body`, which must be an object, and adds the warnings to it.
    pub(crate) fn reply(&self, body: &impl Serialize) -> Result<Response> {
        self.finish(serde_json::to_string(body))
    }

    /// The response to a change that has no result.
    pub(crate) fn done(&self) -> Result<Response> {
        self.finish(Ok("{}".to_owned()))
    }

    fn finish(&self, json: serde_json::Result<String>) -> Result<Response> {
        let mut json = json.map_err(|error| Error::new(500, error))?;
        let warnings = serde_json::Value::from(self.warnings.take());
        json.pop();
        let comma = if json == "{" { "" } else { "," };
        Ok(json_response(format!("{json}{comma}\"warnings\":{warnings}}}\n")))
    }

    /// The reports of all brokers that respond, or of the one in the parameter `broker`.
    pub(crate) async fn inspect<Q: Query>(&self, query: &Q) -> Result<Vec<(i32, Q::Report)>> {
        let only: Option<i32> = self.parameter("broker")?;
        if !self.admin.has_inspect().await? {
            return Err(Error::new(
                409,
                "this needs Corelog brokers; Apache Kafka does not report it",
            ));
        }
        let mut reports = Vec::new();
        for (broker, report) in self.admin.inspect_all(query, BROKER_TIMEOUT).await? {
            match report {
                _ if only.is_some_and(|only| only != broker) => {}
                Ok(report) => reports.push((broker, report)),
                Err(error) => self.broker_failed(broker, error.into())?,
            }
        }
        Ok(reports)
    }

    fn broker_failed(&self, broker: i32, error: Error) -> Result<()> {
        if matches!(error.status(), 401 | 403) {
            return Err(error);
        }
        self.warn(match error.status() {
            503 => format!("Broker {broker} did not respond, so its data is missing."),
            _ => format!("The data of broker {broker} is missing: {}", error.0),
        });
        if self.console.metrics.count("partial_responses") {
            tracing::debug!(broker, error = %error.0, "a broker is missing from a console response");
        }
        Ok(())
    }

    /// The operations that the caller may perform on `resource`, as ACLs name them.
    pub(crate) async fn operations(
        &self,
        resource: AuthorizedResource<'_>,
    ) -> Result<Vec<&'static str>> {
        let operations = self.admin.authorized_operations(resource).await?;
        Ok(operations.into_iter().map(client::acl::Operation::word).collect())
    }

    /// Whether the caller may use Inspect. Checking first keeps denials out of the audit log.
    pub(crate) async fn may_inspect(&self) -> Result<bool> {
        Ok(self.admin.has_inspect().await?
            && self.operations(AuthorizedResource::Cluster).await?.contains(&"describe"))
    }

    /// Writes the audit entry for access to the records of `topic`. Brokers do not audit fetches.
    pub(crate) fn audit_read(&self, action: &str, topic: &str) {
        let (what, now) = (format!("{action} {topic}"), self.console.world.now());
        let mut last = self.identity.last_read.borrow_mut();
        if last.as_ref().is_none_or(|last| last.0 != what || now.since(last.1) > AUDIT_INTERVAL) {
            *last = Some((what, now));
            let (principal, host) = (format!("User:{}", self.identity.user()), host(&self.head));
            self.console.metrics.count("record_reads");
            tracing::info!(target: "audit", principal, %host, action, topic, "console read records");
        }
    }
}
