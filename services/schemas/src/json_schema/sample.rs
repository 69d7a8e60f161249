//! A sample record for a JSON Schema. It has the right shape, but may violate a pattern or a bound.

use super::{JsonSchema, Keyword, NodeId};
use crate::error::Result;
use crate::json::Json;
use crate::limits::{SAMPLE_DEPTH, WorkBudget};

impl JsonSchema {
    pub(crate) fn sample(&self) -> Result<Json> {
        self.sample_of(0, 0, &WorkBudget::for_sample())
    }

    fn sample_of(&self, id: NodeId, depth: usize, budget: &WorkBudget) -> Result<Json> {
        let (_level, keywords) = (budget.descend()?, &self.nodes[id].keywords);
        let value =
            |name| if let Some(Keyword::Value(it)) = keywords.get(name) { Some(it) } else { None };
        if let Some(given) =
            value("const").or_else(|| value("enum")?.items().first()).or(value("minimum"))
        {
            return budget.spend(given.weight()).map(|()| given.clone());
        }
        let inner = |id: &NodeId| self.sample_of(*id, depth + 1, budget);
        let names = ["properties", "$ref", "oneOf", "anyOf", "allOf", "items"];
        match names
            .iter()
            .find_map(|it| keywords.get_key_value(it))
            .filter(|it| depth <= 2 * SAMPLE_DEPTH || *it.0 == "$ref")
        {
            Some((_, Keyword::Map(properties))) => {
                let members = properties.iter().map(|(name, id)| {
                    budget.spend_on(name).and_then(|()| Ok((name.clone(), inner(id)?)))
                });
                return members.collect::<Result<_>>().map(Json::Object);
            }
            Some((&"items", Keyword::Schema(id))) => return Ok(Json::Array(vec![inner(id)?])),
            Some((_, Keyword::Schema(id))) => return inner(id),
            Some((_, Keyword::List(ids))) => return ids.last().map_or(Ok(Json::Null), inner),
            _ => {}
        }
        let types = value("type").into_iter().flat_map(|it| it.items().iter().take(2).chain([it]));
        Ok(match types.filter_map(Json::as_str).find(|it| *it != "null") {
            Some("string") => "".into(),
            Some("number" | "integer") => Json::Number("0".to_owned()),
            Some("boolean") => Json::Bool(false),
            Some("array") => Json::Array(Vec::new()),
            Some("object") => Json::Object(Vec::new()),
            _ => Json::Null,
        })
    }
}
