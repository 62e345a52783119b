//! What an identity provider publishes about itself (OpenID Connect Discovery 1.0).

use serde_json::{Map, Value};

/// A provider's discovery document. Fields are read on demand, so a malformed one fails only those who need it.
#[derive(Clone, Debug)]
pub struct Configuration(Map<String, Value>);

impl Configuration {
    /// Where an issuer publishes its document.
    pub fn url(issuer: &str) -> String {
        format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'))
    }

    /// Parses the document of `issuer`.
    ///
    /// # Errors
    /// A message if it is invalid or belongs to another issuer.
    pub fn parse(json: &[u8], issuer: &str) -> Result<Self, String> {
        let wrong = |why: String| format!("invalid OpenID Connect configuration of {issuer}: {why}");
        let document = Configuration(serde_json::from_slice(json).map_err(|error| wrong(error.to_string()))?);
        match document.text("issuer")? {
            named if named == issuer => Ok(document),
            named => Err(wrong(format!("it specifies a different issuer, {named:.200?}"))),
        }
    }

    /// A field such as `jwks_uri`.
    ///
    /// # Errors
    /// A message if it is missing or not a string.
    pub fn text(&self, field: &str) -> Result<&str, String> {
        let missing = || format!("the provider's OpenID Connect configuration has no {field}");
        self.0.get(field).and_then(Value::as_str).ok_or_else(missing)
    }

    /// Whether a list such as `scopes_supported` has this item. `None`: the provider publishes no such list.
    pub fn lists(&self, field: &str, item: &str) -> Option<bool> {
        Some(self.0.get(field)?.as_array()?.iter().any(|listed| listed == item))
    }
}
