//! Authorization by the cluster's ACLs, and audit entries.
//!
//! Kafka's protocol has a fixed set of resource types, so the resources of a service are `topic`
//! resources whose names start with `/`. No topic has such a name or such a prefix. The service
//! reads these ACLs with DescribeAcls and evaluates them with the broker's algorithm.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use client::acl::{AclDecision, AclFilter, Acls, Operation, ResourceType, Subject};
use client::{Admin, ClientError, ErrorCode};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::authentication::Caller;
use crate::bridge::Bridge;
use crate::error::ApiError;
use crate::metrics::Metrics;

/// ACLs older than this are read again before they are used.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const REFRESH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the last ACLs stay in force while they cannot be read again.
const MAX_STALENESS: Duration = Duration::from_secs(60);

/// The authorizer settings that brokers do not expose to clients.
#[derive(Clone, Debug, Default)]
pub struct AuthorizationConfig {
    /// Principals that are allowed every operation.
    pub super_users: BTreeSet<String>,
    /// Kafka's `allow.everyone.if.no.acl.found`.
    pub allow_everyone_if_no_acl_found: bool,
}

/// Reads and caches the ACLs.
pub struct Authorizer {
    config: Option<Arc<AuthorizationConfig>>,
    bridge: Bridge,
    metrics: Metrics,
    cache: Mutex<Option<CachedAcls>>,
}

struct CachedAcls {
    /// `None` if the cluster has no authorizer.
    acls: Option<Arc<Acls>>,
    read_at: Instant,
    refresh_at: Instant,
}

/// What one caller may do, according to the ACLs at the start of the request.
#[derive(Clone)]
pub struct Permissions {
    principal: String,
    host: String,
    limit_key: String,
    /// `None` if every operation is allowed.
    acls: Option<Arc<Acls>>,
    allow_if_no_acl: bool,
    metrics: Metrics,
}

impl Authorizer {
    pub(crate) fn new(
        config: Option<AuthorizationConfig>,
        bridge: Bridge,
        metrics: Metrics,
    ) -> Self {
        Self { config: config.map(Arc::new), bridge, metrics, cache: Mutex::default() }
    }

    /// Returns the permissions of `caller`.
    ///
    /// # Errors
    /// Status 503 if the ACLs cannot be read and no recent copy exists.
    pub async fn permissions(&self, caller: &Caller) -> Result<Permissions, ApiError> {
        let config = self.config.as_ref().filter(|it| !it.super_users.contains(&caller.principal));
        Ok(Permissions {
            principal: caller.principal.clone(),
            host: caller.host.to_canonical().to_string(),
            limit_key: caller.limit_key(),
            acls: if config.is_some() { self.acls().await? } else { None },
            allow_if_no_acl: config.is_some_and(|it| it.allow_everyone_if_no_acl_found),
            metrics: self.metrics.clone(),
        })
    }

    async fn acls(&self) -> Result<Option<Arc<Acls>>, ApiError> {
        let mut cache = self.cache.lock().await;
        if let Some(cached) = cache.as_ref().filter(|it| Instant::now() < it.refresh_at) {
            return Ok(cached.acls.clone());
        }
        let read = timeout(REFRESH_TIMEOUT, self.read_acls()).await;
        let read = read.unwrap_or_else(|_elapsed| {
            let advice = "either the cluster is unavailable, or it rejects the service's own \
                          credentials, which a broker's log shows";
            Err(ApiError::new(503, format_args!("timed out reading the ACLs: {advice}")))
        });
        let now = Instant::now();
        let (acls, read_at) = match (read, cache.as_ref()) {
            (Ok(acls), _) => (acls, now),
            (Err(error), Some(cached)) if now - cached.read_at < MAX_STALENESS => {
                if self.metrics.count("acl_refresh_failures") {
                    tracing::warn!(%error, "failed to refresh the ACLs; using the previous ones");
                }
                (cached.acls.clone(), cached.read_at)
            }
            (Err(error), _) => return Err(error),
        };
        *cache =
            Some(CachedAcls { acls: acls.clone(), read_at, refresh_at: now + REFRESH_INTERVAL });
        Ok(acls)
    }

    async fn read_acls(&self) -> Result<Option<Arc<Acls>>, ApiError> {
        let listed = self.bridge.run(async |session| {
            let filter = AclFilter { resource: Some(ResourceType::Topic), ..AclFilter::default() };
            Admin::new(&session.cluster().await?).list_acls(&filter).await
        });
        match listed.await? {
            Ok(listed) => {
                let mut acls = Acls::default();
                for acl in &listed {
                    acls.insert(acl);
                }
                Ok(Some(Arc::new(acls)))
            }
            Err(ClientError::Rejected { code: ErrorCode::SecurityDisabled, .. }) => Ok(None),
            Err(ClientError::Rejected { code: ErrorCode::ClusterAuthorizationFailed, .. }) => {
                let message = "cannot read the ACLs: the service's own user needs the describe \
                               operation on the cluster";
                Err(ApiError::new(503, message))
            }
            Err(error) => Err(ApiError::unavailable(error)),
        }
    }
}

impl Permissions {
    /// The key of the caller's limits; see [`Caller::limit_key`].
    pub fn limit_key(&self) -> &str {
        &self.limit_key
    }

    /// Whether no ACLs apply: the cluster has no authorizer, or the caller is a super user.
    pub fn is_unrestricted(&self) -> bool {
        self.acls.is_none()
    }

    /// Whether `operation` is allowed on `resource`, a topic or a name that starts with `/`. Use it
    /// to filter listings; it writes no audit entry.
    pub fn allows(&self, operation: Operation, resource: &str) -> bool {
        match self.decide(operation, resource) {
            None | Some(AclDecision::Allowed(_)) => true,
            Some(AclDecision::Denied(_) | AclDecision::NoMatch) => false,
            Some(AclDecision::NoRule) => self.allow_if_no_acl,
        }
    }

    /// What the ACLs say about `operation` on `resource`; `None` if none apply to the caller.
    pub fn decide(&self, operation: Operation, resource: &str) -> Option<AclDecision<'_>> {
        let caller = Subject { principal: &self.principal, host: &self.host };
        Some(self.acls.as_ref()?.decide(caller, operation, ResourceType::Topic, resource))
    }

    /// Requires `operation` on `resource`.
    ///
    /// # Errors
    /// Code 40301 if it is denied, which also writes an audit entry.
    pub fn require(&self, operation: Operation, resource: &str) -> Result<(), ApiError> {
        if self.allows(operation, resource) { Ok(()) } else { Err(self.deny(operation, resource)) }
    }

    /// Writes the audit entry for a denied operation and returns the error with code 40301.
    pub fn deny(&self, operation: Operation, resource: &str) -> ApiError {
        let Self { principal, host, .. } = self;
        if self.metrics.count("authorization_failures") {
            tracing::info!(target: "audit", principal, host, %operation, resource, "denied");
        }
        ApiError::new(40301, format_args!("{principal} is denied {operation} on {resource:?}"))
    }

    /// Writes the audit entry for a completed change. These entries are not rate-limited.
    pub fn audit_change(&self, action: &str, resource: &str, result: &str) {
        let Self { principal, host, .. } = self;
        self.metrics.count("changes");
        tracing::info!(target: "audit", principal, host, action, resource, result, "changed");
    }
}
