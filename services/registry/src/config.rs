//! Validates changes of the config of a subject, a context or the registry.

use schema_records::Contract;
use serde_json::{Value, json};
use service_http::ApiError;
use service_schemas::CompatibilityLevel;

use crate::changes::{Change, require_writable};
use crate::error::{INVALID_CONFIG, Result, error, invalid_rule, subject_not_found};
use crate::record::{Config, Record};
use crate::state::{State, Stored};
use crate::subject;

/// The stored name of the setting that `PUT /config` calls `compatibility`.
const LEVEL: &str = "compatibilityLevel";

/// Converts the body of `PUT /config` to the stored form, with `null` for each setting to remove.
pub(crate) fn parse(mut body: Config) -> Result<Config> {
    // Clients use one type for both directions, and may send both names.
    body.retain(|name, value| name != LEVEL || !value.is_null());
    if let Some(level) = body.remove("compatibility") {
        body.insert(LEVEL.to_owned(), level);
    }
    if body.is_empty() {
        return Err(error!(INVALID_CONFIG, "The request has no setting."));
    }
    for (name, value) in body.iter_mut().filter(|it| !it.1.is_null()) {
        *value = parse_setting(name, value.take())?;
    }
    Ok(body)
}

fn parse_setting(name: &str, value: Value) -> Result<Value> {
    let contract = |body: Value| -> Result<Contract> {
        let contract: Contract = serde_json::from_value(body)
            .map_err(|cause| ApiError::new(400, format_args!("Invalid {name}: {cause}")))?;
        contract.validate().map_err(invalid_rule)?;
        Ok(contract)
    };
    let text = value.as_str().unwrap_or_default();
    let (is_valid, requirement) = match name {
        LEVEL => {
            let level = text.parse::<CompatibilityLevel>();
            return Ok(level.map_err(|it| ApiError::new(INVALID_CONFIG, it))?.as_str().into());
        }
        _ if value == "" => return Ok(Value::Null),
        "defaultMetadata" | "overrideMetadata" => {
            return Ok(json!(contract(json!({ "metadata": value }))?.metadata));
        }
        "defaultRuleSet" | "overrideRuleSet" => {
            return Ok(json!(contract(json!({ "ruleSet": value }))?.rule_set));
        }
        "normalize" | "validateNewSchemas" => (value.is_boolean(), "must be true or false"),
        "alias" | "compatibilityGroup" => (value.is_string(), "must be a string"),
        "validateFields" | "validateRules" => (value == false, "is supported only as false"),
        "compatibilityPolicy" => (text == "STRICT", "is supported only as STRICT"),
        _ => (false, "is not supported"),
    };
    if is_valid {
        Ok(value)
    } else {
        Err(error!(INVALID_CONFIG, "The setting {name:?} {requirement}."))
    }
}

/// The qualified target, if `update` makes `scope` an alias.
pub(crate) fn alias_target(scope: &str, update: &Config) -> Result<Option<String>> {
    let Some(alias) = update.get("alias").and_then(Value::as_str) else { return Ok(None) };
    let (context, name) = subject::split(scope);
    let target = subject::parse(context, alias)?;
    if name.is_empty() || subject::split(&target).1.is_empty() || target == scope {
        return Err(error!(INVALID_CONFIG, "An alias must lead from one subject to another."));
    }
    Ok(Some(target))
}

/// Fails if the ids that producers have got for `scope` would mean other schemas once it leads to
/// `target`. Consumers resolve an id in the context of the subject.
fn check_redirect(state: &State, scope: &str, target: &str) -> Result<()> {
    let mut before = Vec::from_iter(state.alias_target(scope));
    if before.is_empty() && target != scope {
        before = [vec![scope.to_owned()], state.in_other_contexts(scope)].concat();
    }
    let context = subject::split(target).0;
    let mut versions = before.iter().flat_map(|it| state.versions(it, true));
    let differs = |old: &&Stored| {
        state
            .with_id(context, old.id)
            .next()
            .map_or(*old.subject == *scope, |it| it.definition != old.definition)
    };
    let Some(id) = versions.find(differs).map(|it| it.id) else { return Ok(()) };
    Err(error!(
        NOT_PERMITTED,
        "Records of '{scope}' may have schema id {id}, which is not the same schema in context \
         '{context}'. If no such records remain, set force=true."
    ))
}

/// Applies `update`, a result of [`parse`], to the config of `scope`.
pub(crate) fn set_config(
    state: &State,
    scope: &str,
    update: &Config,
    force: bool,
) -> Result<Change> {
    require_writable(state, scope)?;
    if update.contains_key("alias") && !force {
        check_redirect(state, scope, alias_target(scope, update)?.as_deref().unwrap_or(scope))?;
    }
    let mut config = state.configs.get(scope).cloned().unwrap_or_default();
    config.extend(update.clone());
    config.retain(|_, value| !value.is_null());
    let mut response = config.clone();
    if let Some(level) = response.remove(LEVEL) {
        response.insert("compatibility".to_owned(), level);
    }
    let config = Some(config).filter(|it| !it.is_empty());
    let is_changed = state.configs.get(scope) != config.as_ref();
    let record = is_changed.then(|| Record::Config { scope: scope.to_owned(), config });
    Ok(Change { records: record.into_iter().collect(), response: response.into() })
}

pub(crate) fn delete_config(state: &State, scope: &str, force: bool) -> Result<Change> {
    let exists = state.configs.contains_key(scope);
    if !exists && !scope.is_empty() {
        return Err(subject_not_found(scope));
    }
    require_writable(state, scope)?;
    if !force {
        check_redirect(state, scope, scope)?;
    }
    let record = exists.then(|| Record::Config { scope: scope.to_owned(), config: None });
    Ok(Change {
        records: record.into_iter().collect(),
        response: state.effective_config(scope).into(),
    })
}
