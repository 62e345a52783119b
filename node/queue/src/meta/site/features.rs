//! A site's containers, hardware, network and types of processing, and whether they meet a job's requirements.

use crate::records::site_needs::SiteNeed;
use serde_json::{Map, Value, json};

/// The processor of a queue that does not describe its own.
pub const DEFAULT_CPU: &str = "x86_64";

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Features {
    container_type: String,
    /// The `architectures`, in CRIC's format.
    hardware: Vec<Value>,
    network: String,
    /// Lists of `processingType`, separated by `|`. Empty: not set.
    allowed: String,
    excluded: String,
}

impl Features {
    pub fn new(data: &Map<String, Value>) -> Features {
        let text = |name: &str| data.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
        let hardware = data.get("architectures").and_then(Value::as_array).cloned().unwrap_or_default();
        let words = text("catchall");
        // As in PanDA, `params` overrides `catchall`.
        let option = |name: &str| match data.get("params").and_then(|params| params.get(name)) {
            Some(value) => value.as_str(),
            None => words.split(',').find_map(|word| word.trim().strip_prefix(name)?.strip_prefix('=')),
        };
        Features {
            allowed: option("allowed_processing").unwrap_or_default().to_owned(),
            excluded: option("excluded_processing").unwrap_or_default().to_owned(),
            container_type: text("container_type"),
            hardware,
            network: text("wnconnectivity").to_ascii_lowercase(),
        }
    }

    /// Whether this program starts containers. `container_type` is a list such as `apptainer:pilot;docker:wrapper`.
    pub fn has_containers_by(&self, program: &str) -> bool {
        self.container_type
            .split(';')
            .filter_map(|entry| entry.split_once(':'))
            .any(|(_, starter)| starter.trim() == program)
    }

    pub fn describes_hardware(&self) -> bool {
        !self.hardware.is_empty()
    }

    fn of_type(&self, kind: &'static str) -> impl Iterator<Item = &Value> {
        self.hardware.iter().filter(move |entry| entry["type"] == kind)
    }

    /// Its type of processor. `None`: its machines may differ in that.
    pub fn processor(&self) -> Option<&str> {
        let mut types =
            self.of_type("cpu").flat_map(|cpu| names(cpu, "arch")).filter(|name| !matches!(*name, "" | "excl"));
        let first = types.next().unwrap_or(DEFAULT_CPU);
        (first != "any" && types.all(|name| name.eq_ignore_ascii_case(first))).then_some(first)
    }

    /// The first requirement that it does not meet. `is_named`: the jobs were sent to this very site, by somebody who may
    /// know its network, and its hardware if the operator has not described it.
    pub fn lacks<'a>(&self, needs: impl Iterator<Item = SiteNeed<'a>> + Clone, is_named: bool) -> Option<SiteNeed<'a>> {
        needs.clone().find(|need| !match *need {
            SiteNeed::Cpu(_) | SiteNeed::Gpu(_) if is_named && !self.describes_hardware() => true,
            SiteNeed::Cpu(_) => needs.clone().any(|need| matches!(need, SiteNeed::Cpu(cpu) if self.has_cpu(cpu))),
            SiteNeed::Gpu(vendor) => self.of_type("gpu").any(|gpu| offers(gpu, "vendor", vendor)),
            SiteNeed::OnlyCpu(cpu) => self.processor().is_some_and(|own| own.eq_ignore_ascii_case(cpu)),
            SiteNeed::Containers => self.has_containers_by("pilot"),
            SiteNeed::Network(network) => is_named || self.has_network(network),
            SiteNeed::Processing(kind) => self.allows(kind),
            SiteNeed::Work(_) | SiteNeed::CorePower(_) | SiteNeed::BaseTime(_) | SiteNeed::Destination(_) => true,
        })
    }

    fn allows(&self, kind: &str) -> bool {
        let is_in = |list: &str| list.split('|').any(|own| own == kind);
        (self.allowed.is_empty() || is_in(&self.allowed)) && (self.excluded.is_empty() || !is_in(&self.excluded))
    }

    fn has_cpu(&self, wanted: &str) -> bool {
        static DEFAULT: std::sync::LazyLock<Value> = std::sync::LazyLock::new(|| json!({"arch": DEFAULT_CPU}));
        let own = self.of_type("cpu").next().unwrap_or(&DEFAULT);
        ["arch", "vendor", "instr"]
            .into_iter()
            .zip(wanted.splitn(3, '-'))
            .all(|(field, wanted)| offers(own, field, wanted))
    }

    fn has_network(&self, wanted: &str) -> bool {
        let [own, wanted] = [&self.network, wanted].map(|text| text.split_once('#').unwrap_or((text, "")));
        let is_same = |own: &str, wanted: &str| wanted.is_empty() || own.trim().eq_ignore_ascii_case(wanted);
        (own.0.trim() == "full" || wanted.0 == "none" || is_same(own.0, wanted.0)) && is_same(own.1, wanted.1)
    }
}

/// A field of a queue's description, which is a name or a list of names.
fn names<'a>(entry: &'a Value, field: &'a str) -> impl Iterator<Item = &'a str> {
    entry[field].as_array().map_or(std::slice::from_ref(&entry[field]), Vec::as_slice).iter().filter_map(Value::as_str)
}

/// Whether a field of a queue's description has one of the wanted names.
fn offers(entry: &Value, field: &str, wanted: &str) -> bool {
    let is_wanted = |name: &str| wanted.trim_matches(['(', ')']).split('|').any(|one| one.eq_ignore_ascii_case(name));
    matches!(wanted, "" | "*") || names(entry, field).any(|name| name == "any" || is_wanted(name))
}
