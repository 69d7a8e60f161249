//! The handlers of POST, PUT and DELETE requests.

use client::acl::Operation;
use serde_json::{Value, json};
use service_http::REQUEST_TIMEOUT;
use service_schemas::limits::MAX_REFERENCES;
use tokio::time::Instant;

use super::request::{Request, parse_version};
use crate::changes::{self, Change};
use crate::error::{INVALID_SCHEMA, Result, error};
use crate::record::{Config, Record};
use crate::state::State;
use crate::store::Store;
use crate::subject::{self, REGISTRY_RESOURCE};
use crate::submission::{SchemaRequest, Submission};
use crate::{Audit, config};

impl Request {
    pub(super) async fn register(&self, subject: &str) -> Result<Value> {
        let submission = self.submission(Operation::Write, subject).await?;
        let audit = self.audit("register schema", &submission.subject);
        let may_read = self.allows(Operation::Read, &submission.subject);
        let mut response = self
            .registry
            .write(audit, move |store, parsing| submission.register(store, parsing))
            .await?;
        // The contract may be inherited, and have sensitive properties.
        if let Some(fields) = response.as_object_mut().filter(|_| !may_read) {
            fields.retain(|name, _| name != "metadata" && name != "ruleSet");
        }
        Ok(response)
    }

    pub(super) async fn lookup(&self, subject: &str) -> Result<Value> {
        let (submission, deleted) =
            (self.submission(Operation::Read, subject).await?, self.flag("deleted"));
        self.registry
            .compute(&self.permissions, move |store| submission.lookup(store, deleted))
            .await
    }

    pub(super) async fn check(&self, subject: &str, version: Option<&str>) -> Result<Value> {
        let submission = self.submission(Operation::Read, subject).await?;
        let version = version.map(parse_version).transpose()?;
        let messages = self
            .registry
            .compute(&self.permissions, move |store| submission.check(store, version))
            .await;
        let messages = match messages {
            Err(cause) if cause.code == INVALID_SCHEMA && self.flag("verbose") => {
                vec![format!("Invalid schema: {cause}")]
            }
            result => result?,
        };
        let mut response = json!({ "is_compatible": messages.is_empty() });
        if self.flag("verbose") {
            response["messages"] = messages.into();
        }
        Ok(response)
    }

    /// Decodes the body, and requires `operation` on the subject and `read` on its references.
    async fn submission(&self, operation: Operation, subject: &str) -> Result<Submission> {
        let subject = self.resolve(operation, subject).await?;
        let request: SchemaRequest = self.json()?;
        request.validate()?;
        let references = request.references.as_deref().unwrap_or_default();
        if references.len() > MAX_REFERENCES {
            return Err(error!(INVALID_SCHEMA, "More than {MAX_REFERENCES} references."));
        }
        for reference in references {
            let target = subject::parse(subject::split(&subject).0, &reference.subject)?;
            self.permissions.require(Operation::Read, &subject::resource(&target))?;
        }
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let (normalize, permissions) = (self.flag("normalize"), self.permissions.clone());
        Ok(Submission {
            subject,
            request,
            normalize,
            format: self.schema_format()?,
            permissions,
            deadline,
            checked: Default::default(),
        })
    }

    pub(super) async fn delete_subject(&self, subject: &str) -> Result<Value> {
        let (subject, permanent) =
            (self.authorize(Operation::Delete, subject)?, self.flag("permanent"));
        let action = if permanent { "permanently delete subject" } else { "soft-delete subject" };
        self.change(action, subject, move |state, it| changes::delete_subject(state, it, permanent))
            .await
    }

    pub(super) async fn delete_version(&self, subject: &str, version: &str) -> Result<Value> {
        let (subject, permanent) =
            (self.authorize(Operation::Delete, subject)?, self.flag("permanent"));
        let selector = parse_version(version)?;
        let action = if permanent { "permanently delete version" } else { "soft-delete version" };
        let plan = move |state: &State, subject: &str| {
            changes::delete_version(state, subject, selector, permanent)
        };
        self.change(action, subject, plan).await
    }

    pub(super) async fn set_config(&self, scope: &str) -> Result<Value> {
        let scope = self.authorize(Operation::Alter, scope)?;
        let (update, force) = (config::parse(self.json()?)?, self.flag("force"));
        // An alias redirects the registrations of other users, who may have more permissions.
        if let Some(target) = config::alias_target(&scope, &update)? {
            self.permissions.require(Operation::Alter, &subject::resource(&target))?;
        }
        self.change("set config", scope, move |state, it| {
            config::set_config(state, it, &update, force)
        })
        .await
    }

    pub(super) async fn delete_config(&self, scope: &str) -> Result<Value> {
        let (scope, force) = (self.authorize(Operation::Alter, scope)?, self.flag("force"));
        self.change("delete config", scope, move |state, it| {
            config::delete_config(state, it, force)
        })
        .await
    }

    pub(super) async fn set_mode(&self, scope: &str) -> Result<Value> {
        let (scope, body, force) =
            (self.mode_scope(scope)?, self.json::<Config>()?, self.flag("force"));
        self.change("set mode", scope, move |state, it| changes::set_mode(state, it, &body, force))
            .await
    }

    pub(super) async fn delete_mode(&self, scope: &str) -> Result<Value> {
        let recursive = self.flag("recursive");
        let action = if recursive { "delete modes recursively" } else { "delete mode" };
        self.change(action, self.mode_scope(scope)?, move |state, it| {
            changes::delete_mode(state, it, recursive)
        })
        .await
    }

    pub(super) async fn delete_context(&self, context: &str) -> Result<Value> {
        let name = context.trim_matches(':');
        let scope = self.mode_scope(&format!(":.{}:", name.strip_prefix('.').unwrap_or(name)))?;
        self.change("delete context", subject::context_scope(&scope), changes::delete_context).await
    }

    /// Any mode requires `alter` on the registry: an import chooses ids that all subjects share.
    fn mode_scope(&self, scope: &str) -> Result<String> {
        self.permissions.require(Operation::Alter, REGISTRY_RESOURCE)?;
        self.subject(scope)
    }

    async fn change(
        &self,
        action: &'static str,
        subject: String,
        plan: impl Fn(&State, &str) -> Result<Change> + Send + Sync + 'static,
    ) -> Result<Value> {
        let audit = self.audit(action, &subject);
        let may_alter = self.allows(Operation::Alter, &subject);
        let plan = move |store: &Store, _| {
            let mut change = plan(&store.state(), &subject)?;
            // A deletion must not lift the rules that an administrator has set for the subject.
            change.records.retain(|it| may_alter || !matches!(it, Record::Config { .. }));
            Ok(Some(change))
        };
        self.registry.write(audit, plan).await
    }

    fn audit(&self, action: &'static str, subject: &str) -> Audit {
        Audit {
            permissions: self.permissions.clone(),
            action,
            resource: subject::resource(subject),
        }
    }
}
