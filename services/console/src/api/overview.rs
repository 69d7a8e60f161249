//! The first page: problems, the size of the cluster, and the history of its traffic.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use axum::response::Response;
use inspect::cluster::is_internal_topic;
use inspect::history::{HistoryPoint, HistoryQuery, HistorySubject};
use inspect::latency::IncidentsQuery;
use inspect::tiering::TieringQuery;
use runtime::Nanos;
use serde::Serialize;
use utoipa::ToSchema;

use super::groups::{GroupRow, group_rows, partition_rows};
use super::transactions::open_transactions;
use crate::error::{Error, Result};
use crate::request::Request;

/// How long the problems that take many requests to find are reused.
const SURVEY_LIFETIME: Duration = Duration::from_secs(10);
/// The survey of a large cluster is expensive, so each topic extends its lifetime.
const LIFETIME_PER_TOPIC: Duration = Duration::from_millis(5);
/// A slow survey must not keep the cluster's health from the page.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(10);
const BEHIND_SECONDS: f64 = 60.0;
const EXPIRY_WARNING_MS: i64 = 3_600_000;
const LONG_TRANSACTION_MS: i64 = 60_000;
const HANGING_AFTER: Duration = Duration::from_secs(900);
/// Finding hanging transactions takes a request for each topic.
const MAX_TOPICS_FOR_HANGING: usize = 100;
const INCIDENT_WINDOW_US: u64 = 300_000_000;
const INCIDENT_MS: f64 = 500.0;
const UPLOAD_LAG_MS: u64 = 300_000;
const MAX_OF_A_KIND: usize = 3;

#[derive(Clone, Serialize, ToSchema)]
struct Problem {
    /// `critical`, `warning` or `notice`.
    severity: &'static str,
    /// A stable name, such as `broker_down` or `group_behind`.
    kind: &'static str,
    message: String,
    remedy: String,
    /// The group, topic, transactional id or incident that the problem is about.
    subject: Option<String>,
}

impl Problem {
    fn new(kind: &'static str, subject: &str, message: String, remedy: &str) -> Self {
        let subject = Some(subject.to_owned());
        Self { severity: "warning", kind, message, remedy: remedy.to_owned(), subject }
    }
}

#[derive(Clone, Default)]
struct Survey {
    topics: usize,
    groups: Option<usize>,
    problems: Vec<Problem>,
}

/// One user's last [`Survey`].
#[derive(Default)]
pub(crate) struct ProblemCache(RefCell<Option<(Nanos, Survey)>>);

#[derive(Serialize, ToSchema)]
struct Overview {
    /// The worst first.
    problems: Vec<Problem>,
    brokers: usize,
    brokers_up: usize,
    /// Whether no broker reaches a controller, so that the state may be out of date.
    is_stale: bool,
    /// Without internal topics; `null` if they could not be listed.
    topics: Option<usize>,
    partitions: usize,
    groups: Option<usize>,
}

/// Returns the cluster's problems and size. Needs `describe` on the cluster.
#[utoipa::path(get, path = "/overview", responses((status = 200, body = Overview)))]
pub(crate) async fn get_overview(request: &Request) -> Result<Response> {
    let health = request.identity.health().await?;
    let (cache, now) = (&request.identity.problems.0, request.console.world.now());
    // An empty cluster is cheap to survey, and its first topic should appear at once.
    let cached = cache.borrow().clone();
    let cached = cached.filter(|(at, survey)| {
        let lifetime = SURVEY_LIFETIME + LIFETIME_PER_TOPIC.mul_f64(survey.topics as f64);
        now.since(*at) < lifetime && survey.topics > 0
    });
    let survey = match cached {
        // Without a controller, most of the survey's requests would wait and fail.
        _ if health.is_stale() => None,
        Some((_, survey)) => Some(survey),
        None => {
            let mut found = Survey::default();
            let result =
                request.console.world.timeout(SURVEY_TIMEOUT, survey(request, &mut found)).await;
            let result =
                result.unwrap_or_else(|_| Err(Error::new(503, "the brokers took too long")));
            let is_complete = request.optional("the topics and groups", result).is_some();
            let survey = Some(found).filter(|it| is_complete || it.topics > 0);
            cache.replace(survey.clone().filter(|_| is_complete).map(|it| (now, it)));
            survey
        }
    };
    let (brokers, down, is_stale) =
        (health.broker_count(), health.brokers_down().len(), health.is_stale());
    let (topics, groups) =
        (survey.as_ref().map(|it| it.topics), survey.as_ref().and_then(|it| it.groups));
    let problems = health.problems.into_iter().map(|it| Problem {
        severity: it.severity.name(),
        kind: it.kind,
        message: it.message,
        remedy: it.remedy,
        subject: None,
    });
    let mut problems: Vec<_> = problems.chain(survey.unwrap_or_default().problems).collect();
    problems.sort_by_key(|it| (it.severity != "critical", it.severity != "warning"));
    request.reply(&Overview {
        problems,
        brokers,
        brokers_up: brokers - down,
        is_stale,
        topics,
        partitions: health.partitions.total,
        groups,
    })
}

async fn survey(request: &Request, survey: &mut Survey) -> Result<()> {
    let topics = request.admin.describe_all_topics().await?;
    survey.topics = topics.iter().filter(|it| !is_internal_topic(it.name())).count();
    request.optional("transactions", survey_transactions(request, survey).await);
    if !request.admin.has_inspect().await? {
        survey.groups =
            request.optional("groups", request.admin.list_groups().await).map(|it| it.len());
        return Ok(());
    }
    request.optional("groups", survey_groups(request, survey).await);
    request.optional("tiered storage", survey_tiers(request, survey).await);
    request.optional("latency incidents", survey_incidents(request, survey).await);
    Ok(())
}

async fn survey_groups(request: &Request, survey: &mut Survey) -> Result<()> {
    let _permit = request.console.group_requests.acquire(request.limit_key(), 1).await;
    let mut groups = group_rows(request, None).await?;
    survey.groups = Some(groups.len());
    // Sample from half the threshold, so that the cause is known once the group is reported.
    groups.retain(|it| it.lag_seconds >= Some(BEHIND_SECONDS / 2.0));
    let is_behind = |it: &GroupRow| it.lag_seconds >= Some(BEHIND_SECONDS);
    groups.sort_by_key(|it| (!is_behind(it), std::cmp::Reverse(it.lag)));
    for group in groups.iter().take(MAX_OF_A_KIND) {
        let id = &group.group;
        let detail =
            async { partition_rows(request, &request.admin.describe_group(id).await?).await };
        let Ok(Ok((mut rows, causes))) =
            request.console.world.timeout(SURVEY_TIMEOUT / 5, detail).await
        else {
            let message = format!("Group {id} is at least a minute behind.");
            survey
                .problems
                .extend(is_behind(group).then(|| Problem::new("group_behind", id, message, "")));
            continue;
        };
        rows.retain(|it| !it.is_caught_up);
        let oldest = rows.iter().max_by_key(|it| it.lag_seconds.map(|it| it as u64));
        let Some(first) = oldest.filter(|_| is_behind(group)) else { continue };
        let cause = match causes.iter().find(|it| it.topic == first.topic).or(causes.first()) {
            Some(it) => format!("{} {} {}", it.summary, it.evidence, it.remedy).trim().to_owned(),
            None if group.members == Some(0) => "The group has no members.".to_owned(),
            None => String::new(),
        };
        let seconds = rows.iter().filter_map(|it| it.lag_seconds).reduce(f64::max);
        let behind = duration((seconds.or(group.lag_seconds).unwrap_or(0.0) * 1e3) as i64);
        let expiring = rows.iter().filter_map(|it| Some((it.expires_at_ms?, &it.topic))).min();
        let left = expiring.map(|(at_ms, topic)| (at_ms.saturating_sub(request.now_ms()), topic));
        survey.problems.push(match left.filter(|it| it.0 < EXPIRY_WARNING_MS) {
            Some((left_ms, topic)) => {
                let when =
                    if left_ms > 0 { format!("in {}", duration(left_ms)) } else { "now".into() };
                let message = format!("Group {id} can lose unread records of {topic} {when}.");
                let remedy = format!("Raise the topic's retention.ms. {cause}");
                Problem {
                    severity: "critical",
                    ..Problem::new("group_expiring", id, message, remedy.trim())
                }
            }
            None => {
                let message = format!("Group {id} is {behind} behind in {}.", first.topic);
                Problem::new("group_behind", id, message, &cause)
            }
        });
    }
    let more = groups.iter().skip(MAX_OF_A_KIND).filter(|it| is_behind(it)).count();
    if more > 0 {
        let subject = if more == 1 { "group is" } else { "groups are" };
        let message = format!("{more} more {subject} at least a minute behind.");
        survey.problems.push(Problem::new("more_groups_behind", "", message, ""));
    }
    Ok(())
}

async fn survey_transactions(request: &Request, survey: &mut Survey) -> Result<()> {
    let open = open_transactions(request, request.admin.list_transactions().await?).await;
    let old = open.iter().filter_map(|it| {
        let age_ms = request.now_ms().saturating_sub(it.start_time_ms?);
        (age_ms >= LONG_TRANSACTION_MS).then_some((&it.id, age_ms))
    });
    for (id, age_ms) in old.take(MAX_OF_A_KIND) {
        let message = format!("Transaction {id} has been open for {}.", duration(age_ms));
        let remedy = "Consumers with read_committed wait until it ends.";
        survey.problems.push(Problem::new("long_transaction", id, message, remedy));
    }
    if survey.topics <= MAX_TOPICS_FOR_HANGING {
        let hanging = request.admin.hanging_transactions(None, HANGING_AFTER).await;
        // An unavailable partition fails the search, and is a problem of its own.
        for open in hanging.unwrap_or_default().iter().take(MAX_OF_A_KIND) {
            let (topic, partition) = &open.partition;
            let message = format!("A hanging transaction blocks partition {partition} of {topic}.");
            let remedy = "No producer can end it. Abort it.";
            survey.problems.push(Problem::new("hanging_transaction", topic, message, remedy));
        }
    }
    Ok(())
}

async fn survey_tiers(request: &Request, survey: &mut Survey) -> Result<()> {
    let mut by_topic = BTreeMap::new();
    for (_, report) in request.inspect(&TieringQuery::default()).await? {
        for it in report.partitions {
            let message = match it.last_error {
                Some(error) => format!("Tiered storage of {} fails: {error}", it.topic),
                None if it.upload_lag_ms < UPLOAD_LAG_MS => continue,
                None => {
                    let lag = duration(it.upload_lag_ms.try_into().unwrap_or(i64::MAX));
                    format!("Uploads of {} are {lag} behind.", it.topic)
                }
            };
            by_topic.entry(it.topic).or_insert(message);
        }
    }
    for (topic, message) in by_topic.into_iter().take(MAX_OF_A_KIND) {
        let remedy = "Records stay on the local disks until the object store accepts them.";
        survey.problems.push(Problem::new("tiering", &topic, message, remedy));
    }
    Ok(())
}

async fn survey_incidents(request: &Request, survey: &mut Survey) -> Result<()> {
    let now_us = request.now_ms().unsigned_abs() * 1000;
    let query = IncidentsQuery {
        from_unix_us: Some(now_us.saturating_sub(INCIDENT_WINDOW_US)),
        min_duration_ms: Some(INCIDENT_MS),
        limit: Some(1),
        ..IncidentsQuery::default()
    };
    let incidents = request.inspect(&query).await?.into_iter().flat_map(|it| it.1.incidents);
    if let Some(it) = incidents.max_by(|a, b| a.duration_ms.total_cmp(&b.duration_ms)) {
        let (broker, delay) = (it.broker, it.duration_ms.round());
        let message = format!("Requests on broker {broker} were delayed by up to {delay} ms.");
        survey.problems.push(Problem::new("incident", &it.id, message, &it.explanation));
    }
    Ok(())
}

fn duration(milliseconds: i64) -> String {
    match milliseconds / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

#[derive(Serialize, ToSchema)]
struct History {
    /// The time between points.
    step_ms: i64,
    /// When the oldest broker began to record.
    since_ms: i64,
    /// The brokers' clock.
    now_ms: i64,
    /// Oldest first, each with `at_ms` and those of `bytes_in`, `records_in`, `bytes_out`,
    /// `requests`, `errors` (all per second), `lag` and `lag_seconds` that are not zero.
    #[schema(value_type = Vec<Object>)]
    points: Vec<HistoryPoint>,
}

/// Returns the recent traffic of the cluster, a broker or a topic, or the lag of a group. Needs
/// `describe` on the cluster.
#[utoipa::path(get, path = "/history", responses((status = 200, body = History)),
    params(("topic" = Option<String>, Query), ("group" = Option<String>, Query),
        ("broker" = Option<i32>, Query), ("after_ms" = Option<i64>, Query),
        ("minutes" = Option<bool>, Query, description = "24 hours in minutes, not 15 minutes.")))]
pub(crate) async fn get_history(request: &Request) -> Result<Response> {
    let subject = match (request.text("topic"), request.text("group")) {
        (Some(topic), _) => HistorySubject::Topic(topic.to_owned()),
        (None, Some(group)) => HistorySubject::Group(group.to_owned()),
        (None, None) if request.flag("minutes")? => HistorySubject::BrokerMinutes,
        (None, None) => HistorySubject::BrokerSeconds,
    };
    let after_ms = request.parameter("after_ms")?.unwrap_or(0);
    let now_ms = request.now_ms();
    let (mut step_ms, mut since_ms) = (1000, now_ms);
    let mut sums: BTreeMap<i64, HistoryPoint> = BTreeMap::new();
    for (_, report) in request.inspect(&HistoryQuery { subjects: vec![subject], after_ms }).await? {
        since_ms = since_ms.min(report.since_ms);
        for series in report.series {
            step_ms = step_ms.max(series.step_ms);
            for point in series.points {
                let sum = sums.entry(point.at_ms).or_default();
                sum.at_ms = point.at_ms;
                sum.bytes_in += point.bytes_in;
                sum.records_in += point.records_in;
                sum.bytes_out += point.bytes_out;
                sum.requests += point.requests;
                sum.errors += point.errors;
                sum.lag = sum.lag.max(point.lag);
                sum.lag_seconds = sum.lag_seconds.max(point.lag_seconds);
            }
        }
    }
    request.reply(&History { step_ms, since_ms, now_ms, points: sums.into_values().collect() })
}
