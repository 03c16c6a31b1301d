//! What has changed between two overviews, as the page expects it.
//!
//! Unchanged fields are left out. In the lists below, only new and changed items remain, and `gone` names those that have
//! disappeared.

use crate::services::Overview;
use serde_json::{Map, Value};
use std::collections::HashMap;

/// The lists that are compared item by item, each with the field that identifies its items.
const LISTS: &[(&str, &str)] = &[("nodes", "id"), ("history", "first"), ("traffic", "second"), ("tenants", "name")];

pub(super) fn difference(before: &Overview, now: &Overview) -> Overview {
    let (mut news, mut gone) = (Map::new(), Map::new());
    for (name, value) in now.iter().filter(|(name, value)| before.get(*name) != Some(*value)) {
        let list = LISTS.iter().find(|(list, _)| list == name).map(|(_, key)| *key);
        match (list, before.get(name).and_then(Value::as_array), value.as_array()) {
            (Some(key), Some(before), Some(now)) => {
                let (changed, missing) = changes(before, now, key);
                if !changed.is_empty() {
                    news.insert(name.clone(), changed.into());
                }
                if !missing.is_empty() {
                    gone.insert(name.clone(), missing.into());
                }
            }
            _ => drop(news.insert(name.clone(), value.clone())),
        }
    }
    if !gone.is_empty() {
        news.insert("gone".into(), gone.into());
    }
    news
}

/// Items that are new or different, and the keys of those that are gone.
fn changes(before: &[Value], now: &[Value], key: &str) -> (Vec<Value>, Vec<Value>) {
    let mut known: HashMap<&Value, &Value> = before.iter().map(|item| (&item[key], item)).collect();
    let changed = now.iter().filter(|item| known.remove(&item[key]) != Some(*item)).cloned().collect();
    let missing = known.into_values().map(|item| item[key].clone()).collect();
    (changed, missing)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn object(value: Value) -> Overview {
        match value {
            Value::Object(object) => object,
            other => panic!("{other} is not an object"),
        }
    }

    /// Guards against a page that keeps a removed node, misses a change, or gets everything again and again.
    #[test]
    fn only_news_is_left() {
        let before = object(json!({
            "epoch": 7, "cluster": "c", "stuck": ["p1"], "nodes": [{"id": 1, "keys": 5}, {"id": 2, "keys": 5}, {"id": 3}],
        }));
        let now = object(json!({
            "epoch": 8, "cluster": "c", "stuck": [], "nodes": [{"id": 1, "keys": 5}, {"id": 2, "keys": 6}, {"id": 4}],
        }));
        let news =
            json!({ "epoch": 8, "stuck": [], "nodes": [{"id": 2, "keys": 6}, {"id": 4}], "gone": {"nodes": [3]} });
        assert_eq!(difference(&before, &now), object(news));
        assert!(difference(&now, &now).is_empty());
    }
}
