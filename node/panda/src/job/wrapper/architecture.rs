//! A task's `architecture`, which is `PLATFORM@BASE#CPU&GPU` or JSON, and the queues whose hardware matches it.

use crate::job::params::{Params, is_set, quote};
use moso_queue::meta::{DEFAULT_CPU, Features};
use moso_queue::records::site_needs::SiteNeed;
use serde::Deserialize;
use serde_json::Value;

/// The processors with which the names of platforms begin.
const PLATFORM_CPUS: [&str; 3] = [DEFAULT_CPU, "aarch64", "ppc64le"];

/// A kind of processor. A field that is empty or `*` matches anything.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Cpu {
    arch: String,
    vendor: String,
    instr: String,
    #[serde(flatten)]
    others: Params,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct JsonForm {
    sw_platform: String,
    base_platform: String,
    /// `BASE#CPU`, which the client takes from the user's environment.
    encoded_platform: String,
    cpu_specs: Vec<Cpu>,
    gpu_spec: Option<Params>,
    #[serde(flatten)]
    others: Params,
}

#[derive(Debug, Default)]
pub struct Architecture {
    /// `PLATFORM@BASE`, from which the pilot sets up software.
    pub platform: String,
    /// Requirements that queues do not describe, such as a GPU's memory.
    pub unchecked: Vec<String>,
    /// Any one of these will do.
    cpus: Vec<Cpu>,
    gpu_vendor: Option<String>,
}

impl Architecture {
    pub fn parse(text: &str) -> Result<Architecture, String> {
        if !text.contains('{') {
            return Ok(Architecture::from_short_form(text.trim()));
        }
        let json: JsonForm = serde_json::from_str(text).map_err(|error| quote(&format!("invalid JSON: {error}")))?;
        let base = if json.base_platform.is_empty() { json.encoded_platform } else { json.base_platform };
        let mut parsed = Architecture::from_short_form(&format!("{}@{base}", json.sw_platform));
        let mut others = json.others;
        others.extend(json.cpu_specs.iter().flat_map(|cpu| cpu.others.clone()));
        parsed.cpus.extend(json.cpu_specs);
        if let Some(mut gpu) = json.gpu_spec {
            parsed.gpu_vendor = Some(gpu.remove("vendor").as_ref().and_then(Value::as_str).unwrap_or("*").to_owned());
            others.extend(gpu);
        }
        parsed
            .unchecked
            .extend(others.into_iter().filter(|(_, value)| is_set(value) && value != "*").map(|(key, _)| key));
        Ok(parsed)
    }

    fn from_short_form(text: &str) -> Architecture {
        fn first_part(text: &str) -> &str {
            text.split(['@', '#', '&']).next().unwrap_or_default()
        }
        let part = |mark: char| text.split_once(mark).map(|(_, rest)| first_part(rest)).filter(|part| !part.is_empty());
        let cpu = |text: &str| {
            let mut fields = text.splitn(3, '-');
            let mut next = || fields.next().unwrap_or_default().to_owned();
            Cpu { arch: next(), vendor: next(), instr: next(), others: Params::new() }
        };
        let mut gpu = part('&').into_iter().flat_map(|gpu| gpu.split(['-', ':'])).map(str::to_owned);
        let software = first_part(text);
        Architecture {
            platform: part('@').map_or_else(|| software.to_owned(), |base| format!("{software}@{base}")),
            cpus: part('#').into_iter().flat_map(|cpus| cpus.trim_matches(['(', ')']).split('|')).map(cpu).collect(),
            gpu_vendor: gpu.next(),
            unchecked: gpu.filter(|detail| detail != "*").collect(),
        }
    }

    pub fn needs_gpu(&self) -> bool {
        self.gpu_vendor.is_some()
    }

    /// Whether the task asks for hardware, rather than only implying a processor by its platform.
    pub fn names_hardware(&self) -> bool {
        self.needs_gpu() || !self.cpus.is_empty()
    }

    /// The tags for the hardware that it asks for or implies.
    pub fn tags(&self) -> Vec<String> {
        let cpus = self.cpus.iter().map(|Cpu { arch, vendor, instr, .. }| format!("{arch}-{vendor}-{instr}"));
        let implied = PLATFORM_CPUS.into_iter().find(|cpu| self.cpus.is_empty() && self.platform.starts_with(cpu));
        let cpus =
            cpus.chain(implied.map(str::to_owned)).map(|cpu| SiteNeed::Cpu(cpu.trim_end_matches('-')).to_string());
        cpus.chain(self.gpu_vendor.iter().map(|vendor| SiteNeed::Gpu(vendor).to_string())).collect()
    }

    pub fn matches(&self, site: &Features) -> bool {
        site.lacks(self.tags().iter().filter_map(|tag| SiteNeed::of_tag(tag)), false).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn both_forms_are_matched_against_descriptions() {
        let intel = json!({"type": "cpu", "arch": ["x86_64"], "vendor": ["intel"], "instr": ["any"]});
        let queues = [
            ("plain", vec![]),
            ("arm", vec![json!({"type": "cpu", "arch": "aarch64"})]),
            ("gpu", vec![intel, json!({"type": "gpu", "vendor": ["nvidia", "excl"]})]),
        ];
        for (text, platform, matching, unchecked) in [
            ("power9", "power9", "plain arm gpu", ""),
            ("x86_64-el9-gcc13-opt", "x86_64-el9-gcc13-opt", "plain gpu", ""),
            ("@el9#aarch64", "@el9", "arm", ""),
            ("#(x86_64-intel-avx2|aarch64)", "", "arm gpu", ""),
            ("&NVIDIA-*", "", "gpu", ""),
            (r#"{"cpu_specs": [{"arch": "aarch64", "model": "n1"}]}"#, "", "arm", "model"),
            ("#&amd", "", "", ""),
            ("&nvidia-a100:vram>=40960", "", "gpu", "a100 vram>=40960"),
            (r#"{"sw_platform": "p", "encoded_platform": "el9#aarch64"}"#, "p@el9", "arm", ""),
            (r#"{"cpu_specs": [{"arch": "x86_64"}], "gpu_spec": {"model": "*", "vram": ">1"}}"#, "", "gpu", "vram"),
        ] {
            let parsed = Architecture::parse(text).unwrap();
            let found: Vec<_> = queues
                .iter()
                .filter(|queue| {
                    parsed.matches(&Features::new(&Params::from_iter([(
                        "architectures".to_owned(),
                        queue.1.clone().into(),
                    )])))
                })
                .map(|queue| queue.0)
                .collect();
            assert_eq!([parsed.platform, found.join(" "), parsed.unchecked.join(" ")], [platform, matching, unchecked]);
        }
        assert!(Architecture::parse("{gpu").unwrap_err().contains("invalid JSON"));
    }
}
