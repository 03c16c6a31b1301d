//! Checks answers against an OpenAPI document. It knows the keywords that the storage nodes' document uses, and fails for any
//! other.

use crate::http_client::Answer;
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// An OpenAPI document.
#[derive(Debug)]
pub struct Description(pub Value);

impl Description {
    fn paths(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.0["paths"].as_object().into_iter().flatten()
    }

    /// All operations, for example `GET /kvs/keys/{key}`.
    pub fn operations(&self) -> BTreeSet<String> {
        let of = |(path, item): (&String, &Value)| -> Vec<String> {
            let methods = item.as_object().into_iter().flat_map(Map::keys).filter(|name| *name != "parameters");
            methods.map(|method| format!("{} {path}", method.to_uppercase())).collect()
        };
        self.paths().flat_map(of).collect()
    }

    /// Checks status, headers and body of an answer. Returns the operation that it belongs to.
    ///
    /// # Errors
    /// What is not as described, and where.
    pub fn check(&self, method: &str, path: &str, answer: &Answer) -> Result<String> {
        let asked: Vec<&str> = path.split('?').next().unwrap_or_default().split('/').collect();
        let fits = |template: &str| {
            let parts: Vec<&str> = template.split('/').collect();
            parts.len() == asked.len()
                && parts.iter().zip(&asked).all(|(part, asked)| part == asked || part.starts_with('{'))
        };
        let (template, item) =
            self.paths().find(|(template, _)| fits(template)).context("the path is not described")?;
        let responses = &item[method.to_lowercase()]["responses"];
        let response = responses.get(answer.status.to_string()).or_else(|| responses.get("default"));
        let response = self.resolve(response.with_context(|| format!("{} is not described", answer.status))?)?;
        for (name, header) in response["headers"].as_object().into_iter().flatten() {
            let header = self.resolve(header)?;
            match answer.headers.get(name) {
                Some(value) => self.fits(&header["schema"], &value.to_str()?.into(), name)?,
                None => ensure!(header["required"] != true, "the header {name} is missing"),
            }
        }
        let Some(content) = response.get("content") else {
            ensure!(answer.body.is_empty(), "there must be no body");
            return Ok(format!("{method} {template}"));
        };
        let kind = answer.headers.get("content-type").context("there is no content-type")?.to_str()?;
        let kind = kind.split(';').next().unwrap_or_default();
        let schema = &content.get(kind).with_context(|| format!("{kind} is not described"))?["schema"];
        let body = if kind == "application/json" { answer.json()? } else { std::str::from_utf8(&answer.body)?.into() };
        self.fits(schema, &body, "body")?;
        Ok(format!("{method} {template}"))
    }

    /// Follows a `$ref`.
    fn resolve<'a>(&'a self, part: &'a Value) -> Result<&'a Value> {
        let Some(target) = part.get("$ref") else { return Ok(part) };
        let pointer = target.as_str().and_then(|target| target.strip_prefix('#'));
        pointer.and_then(|pointer| self.0.pointer(pointer)).with_context(|| format!("there is no {target}"))
    }

    fn fits(&self, schema: &Value, value: &Value, at: &str) -> Result<()> {
        let list = |keyword: &Value| keyword.as_array().cloned().unwrap_or_else(|| vec![keyword.clone()]);
        for (keyword, wanted) in schema.as_object().with_context(|| format!("{at} has no schema"))? {
            match keyword.as_str() {
                "description" | "format" => {}
                "$ref" => self.fits(self.resolve(schema)?, value, at)?,
                "type" => {
                    let has = match value {
                        Value::Null => "null",
                        Value::Bool(_) => "boolean",
                        Value::Number(_) => "integer",
                        Value::String(_) => "string",
                        Value::Array(_) => "array",
                        Value::Object(_) => "object",
                    };
                    ensure!(list(wanted).contains(&has.into()), "{at} must be {wanted}, not {value}");
                }
                "enum" => ensure!(list(wanted).contains(value), "{at} must be one of {wanted}, not {value}"),
                "required" => {
                    let missing =
                        list(wanted).into_iter().find(|name| value.get(name.as_str().unwrap_or("")).is_none());
                    ensure!(missing.is_none(), "{at} lacks {missing:?}: {value}");
                }
                "properties" => {
                    for (name, schema) in wanted.as_object().into_iter().flatten() {
                        value.get(name).map_or(Ok(()), |value| self.fits(schema, value, &format!("{at}.{name}")))?;
                    }
                }
                "additionalProperties" => {
                    let mut names = value.as_object().into_iter().flat_map(Map::keys);
                    let other = names.find(|name| schema["properties"].get(name).is_none());
                    ensure!(wanted == false && other.is_none(), "{at} has {other:?}, which is not described");
                }
                "items" => {
                    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
                        self.fits(wanted, item, &format!("{at}[{index}]"))?;
                    }
                }
                "oneOf" => {
                    let fitting = list(wanted).iter().filter(|schema| self.fits(schema, value, at).is_ok()).count();
                    ensure!(fitting == 1, "{at} fits {fitting} of the choices, not one: {value}");
                }
                other => bail!("this checker does not know the keyword {other}"),
            }
        }
        Ok(())
    }
}
