//! Keeps a job's variables from the rest of its group. No list of names can tell which variables are secrets.

use super::Principal;
use bytes::Bytes;
use moso_proto::body_type::HIDDEN_VARIABLES;
use moso_proto::v1::Call;
use prost::Message as _;
use serde_json::{Map, Value};

type Object = Map<String, Value>;

impl Principal {
    /// Removes the variables from a body of this owner, unless the caller may see them.
    ///
    /// Whoever may store a body in the owner's name sees all of it, so no change of a task can lose the variables.
    pub fn redact_body(&self, owner: &str, body: &mut Bytes) {
        if !self.may_supply_code(owner) {
            hide_variables(body);
        }
    }
}

/// Removes the variables from a command or a Python call, and leaves other bodies alone.
///
/// The content decides, because the type that an ended job has recorded may not be that of its task's present body.
pub fn hide_variables(body: &mut Bytes) {
    if let Some(hidden) = hide_in_command(body).or_else(|| hide_in_call(body)) {
        *body = hidden.into();
    }
}

fn hide_in_command(body: &[u8]) -> Option<Vec<u8>> {
    let mut command: Object = serde_json::from_slice(body).ok()?;
    command.get("argv")?;
    // Workers refuse this marker, so a copy of the body does not run without the variables.
    let explicit = command.get_mut("env").and_then(Value::as_object_mut).into_iter().flat_map(Object::values_mut);
    let hidden = explicit.map(|value| *value = HIDDEN_VARIABLES.into()).count();
    // The script's file may be private.
    let copy = command.get_mut("script").and_then(|script| script.get_mut("copy"));
    let has_copy = copy.map(|copy| *copy = HIDDEN_VARIABLES.into()).is_some();
    if let Some(inherited) = command.get_mut("inherited") {
        *inherited = Object::new().into();
        command.insert("packed_variables".into(), HIDDEN_VARIABLES.into());
    } else if hidden == 0 && !has_copy {
        return None;
    }
    serde_json::to_vec(&command).ok()
}

/// A function starts with a line of JSON that has its variables. If it is in a file, the group cannot read it.
fn hide_in_call(body: &Bytes) -> Option<Vec<u8>> {
    let mut call = Call::decode(body.clone()).ok()?;
    let function = call.function.as_mut()?;
    let setup: Object = serde_json::from_slice(function.bytes.split(|byte| *byte == b'\n').next()?).ok()?;
    setup.get("env")?.as_object().filter(|variables| !variables.is_empty())?;
    function.bytes = HIDDEN_VARIABLES.into();
    Some(call.encode_to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::fixtures::user;
    use moso_proto::v1::Data;

    fn call(setup: &str) -> Bytes {
        let function = Some(Data { bytes: format!("{setup}\nname\npickle").into(), ..Data::default() });
        Call { function, arguments: Some(Data { bytes: "kept".into(), ..Data::default() }), ..Call::default() }
            .encode_to_vec()
            .into()
    }

    fn seen_by(who: &Principal, mut body: Bytes) -> Bytes {
        who.redact_body("ann", &mut body);
        body
    }

    #[test]
    fn only_the_owner_and_operators_see_variables() {
        let manager = Principal { production: ["higgs".into()].into(), ..user("carol") };
        for body in [
            r#"{"argv":["kept"],"env":{"A":"SECRET"},"inherited":{"SECRET":"SECRET"}}"#.into(),
            r#"{"argv":["kept"],"inherited":{},"packed_variables":"SECRET"}"#.into(),
            r#"{"argv":["kept"],"env":{"A":"SECRET"}}"#.into(),
            r#"{"argv":["kept"],"script":{"copy":"SECRET"}}"#.into(),
            call(r#"{"env": {"A": "SECRET"}}"#),
        ] {
            for who in [user("ann"), Principal { operator: true, ..user("olga") }, Principal::anyone()] {
                assert_eq!(seen_by(&who, body.clone()), body);
            }
            for who in [&user("bob"), &manager] {
                let seen = format!("{:?}", seen_by(who, body.clone()));
                assert!(!seen.contains("SECRET") && seen.contains("kept") && seen.contains(HIDDEN_VARIABLES), "{seen}");
            }
        }
    }

    #[test]
    fn other_bodies_are_shown_unchanged() {
        let others = [r#"{"argv": ["a"], "env": {}}"#, r#"{"inherited": 7}"#, "text", ""];
        for body in others.map(Bytes::from).into_iter().chain([call(r#"{"env": {}}"#)]) {
            assert_eq!(seen_by(&user("bob"), body.clone()), body);
        }
    }
}
