//! The types of parameter values. PanDA's clients often send numbers and flags as strings, so those are accepted too.

use super::Params;
use crate::http::args::whole;
use serde_json::Value;
use std::borrow::Cow;

/// A string, empty if it is absent.
pub type Text<'a> = Cow<'a, str>;
/// A positive whole number. Clients send 0 or -1 for a number that the user has not set.
pub type Count = Option<u64>;
/// A positive number that may have a fraction.
pub type Amount = Option<f64>;
/// A list of strings, or one string with commas.
pub type Names<'a> = Vec<&'a str>;

/// On failure, a description of the expected value.
pub type Parsed<T> = Result<T, &'static str>;

pub trait Parse<'a>: Sized {
    fn parse(value: &'a Value) -> Parsed<Self>;
}

/// Why a key of a map was not read.
pub enum Problem {
    Unknown,
    Expected(&'static str),
}

/// Defines a struct with one field for each key of a JSON object, and its parser.
macro_rules! parameters {
    ($(#[$doc:meta])* $name:ident<$life:lifetime> {
        $($(#[$field_doc:meta])* $key:literal => $field:ident: $type:ty,)*
    }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct $name<$life> {
            $($(#[$field_doc])* pub $field: $type,)*
        }

        impl<$life> $name<$life> {
            #[cfg(test)]
            pub const KEYS: &'static [&'static str] = &[$($key),*];

            /// Reads a map that was checked at submission. This takes one pass and copies no strings or file lists.
            pub fn of(map: &$life $crate::job::params::Params) -> Self {
                Self::read(map, &mut |_, _, _| {})
            }

            /// Reads a map and reports each key that is unknown or has a wrong value. Such keys count as absent, as
            /// do those whose value is null or empty.
            pub fn read(
                map: &$life $crate::job::params::Params,
                report: &mut dyn FnMut(&str, &serde_json::Value, $crate::job::params::Problem),
            ) -> Self {
                use $crate::job::params::{Problem, is_set, value::Parse};
                let mut all = Self::default();
                for (key, value) in map {
                    let result = match key.as_str() {
                        $($key => Parse::parse(value).map(|parsed| all.$field = parsed).map_err(Problem::Expected),)*
                        _ => Err(Problem::Unknown),
                    };
                    if let Some(problem) = result.err().filter(|_| is_set(value)) {
                        report(key, value, problem);
                    }
                }
                all
            }
        }
    };
}
pub(super) use parameters;

impl<'a> Parse<'a> for Text<'a> {
    fn parse(value: &'a Value) -> Parsed<Self> {
        match value {
            Value::String(text) => Ok(Cow::Borrowed(text)),
            Value::Number(number) => Ok(Cow::Owned(number.to_string())),
            _ => Err("a string"),
        }
    }
}

impl Parse<'_> for bool {
    fn parse(value: &Value) -> Parsed<Self> {
        let word = || match value.as_str()?.trim().to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Some(true),
            "false" | "no" | "off" => Some(false),
            _ => None,
        };
        whole(value).map(|number| number != 0).or_else(word).ok_or("true or false")
    }
}

impl Parse<'_> for Option<bool> {
    fn parse(value: &Value) -> Parsed<Self> {
        bool::parse(value).map(Some)
    }
}

impl Parse<'_> for i64 {
    fn parse(value: &Value) -> Parsed<Self> {
        whole(value).ok_or("a number")
    }
}

impl Parse<'_> for Option<i64> {
    fn parse(value: &Value) -> Parsed<Self> {
        i64::parse(value).map(Some)
    }
}

impl Parse<'_> for Count {
    fn parse(value: &Value) -> Parsed<Self> {
        Ok(u64::try_from(i64::parse(value)?).ok().filter(|&count| count > 0))
    }
}

impl Parse<'_> for u32 {
    fn parse(value: &Value) -> Parsed<Self> {
        u32::try_from(i64::parse(value)?.max(0)).map_err(|_| "at most 4294967295")
    }
}

/// `pathena` sends `--maxCpuCount` as a negative `walltime`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Walltime {
    pub limit_s: u32,
    pub max_cpu_count: u64,
}

impl Parse<'_> for Walltime {
    fn parse(value: &Value) -> Parsed<Self> {
        Ok(Walltime { limit_s: u32::parse(value)?, max_cpu_count: i64::parse(value)?.min(0).unsigned_abs() })
    }
}

impl Parse<'_> for Amount {
    fn parse(value: &Value) -> Parsed<Self> {
        Ok(AmountOrZero::parse(value)?.0.filter(|number| *number > 0.0))
    }
}

/// Like [`Amount`], for a parameter whose default is not 0.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct AmountOrZero(pub Option<f64>);

impl Parse<'_> for AmountOrZero {
    fn parse(value: &Value) -> Parsed<Self> {
        let number = value.as_f64().or_else(|| value.as_str()?.trim().parse().ok());
        let number = number.filter(|number| number.is_finite()).ok_or("a number")?;
        Ok(AmountOrZero((number >= 0.0).then_some(number)))
    }
}

impl<'a> Parse<'a> for Names<'a> {
    fn parse(value: &'a Value) -> Parsed<Self> {
        let names: Option<Names<'a>> = match value {
            Value::String(text) => Some(text.split(',').collect()),
            Value::Array(list) => list.iter().filter(|name| !name.is_null()).map(Value::as_str).collect(),
            _ => None,
        };
        let names = names.ok_or("a string or a list of strings")?;
        Ok(names.into_iter().map(str::trim).filter(|name| !name.is_empty()).collect())
    }
}

impl<'a> Parse<'a> for &'a [Value] {
    fn parse(value: &'a Value) -> Parsed<Self> {
        value.as_array().map(Vec::as_slice).ok_or("a list")
    }
}

impl<'a> Parse<'a> for Option<&'a Params> {
    fn parse(value: &'a Value) -> Parsed<Self> {
        let map = value.as_object().ok_or("an object")?;
        Ok((!map.is_empty()).then_some(map))
    }
}

/// For values with a grammar of their own, which the module that uses them parses.
impl<'a> Parse<'a> for Option<&'a Value> {
    fn parse(value: &'a Value) -> Parsed<Self> {
        Ok(super::is_set(value).then_some(value))
    }
}

/// Whether a key is given at all. Its value does not matter, and may be null.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Present(pub bool);

impl Parse<'_> for Present {
    fn parse(_: &Value) -> Parsed<Self> {
        Ok(Present(true))
    }
}

/// A size limit in GiB. `None`: the parameter is absent, or it is `MAX`, which sets no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Gigabytes(pub Amount);

impl Parse<'_> for Gigabytes {
    fn parse(value: &Value) -> Parsed<Self> {
        if value == "MAX" { Ok(Gigabytes(None)) } else { Amount::parse(value).map(Gigabytes) }
    }
}

/// `MB`, `MBPerCore`, or either with the suffix `Fixed`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct MemoryUnit {
    pub per_core: bool,
    /// A job that runs out of memory does not get more.
    pub fixed: bool,
}

impl Parse<'_> for MemoryUnit {
    fn parse(value: &Value) -> Parsed<Self> {
        let rest = value.as_str().and_then(|unit| unit.strip_prefix("MB")).ok_or("MB or MBPerCore")?;
        Ok(MemoryUnit { per_core: rest.starts_with("PerCore"), fixed: rest.ends_with("Fixed") })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum DiskUnit {
    Kilobytes,
    #[default]
    Megabytes,
}

impl DiskUnit {
    pub fn kib(self, count: Count) -> u64 {
        count.unwrap_or(0).saturating_mul(if self == DiskUnit::Kilobytes { 1 } else { 1_024 })
    }
}

impl Parse<'_> for DiskUnit {
    fn parse(value: &Value) -> Parsed<Self> {
        match value.as_str() {
            Some(unit) if unit.starts_with("kB") => Ok(DiskUnit::Kilobytes),
            Some(unit) if unit.starts_with("MB") => Ok(DiskUnit::Megabytes),
            _ => Err("MB or kB"),
        }
    }
}

/// The unit of the CPU time of an event, on a core with the power of one HS06.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum CpuTimeUnit {
    #[default]
    Seconds,
    Milliseconds,
}

impl Parse<'_> for CpuTimeUnit {
    fn parse(value: &Value) -> Parsed<Self> {
        match value.as_str() {
            Some(unit) if unit.starts_with("HS06sPerEvent") => Ok(CpuTimeUnit::Seconds),
            Some(unit) if unit.starts_with("mHS06sPerEvent") => Ok(CpuTimeUnit::Milliseconds),
            _ => Err("HS06sPerEvent or mHS06sPerEvent"),
        }
    }
}

/// The network access of a job in lower case, such as `http#ipv6`. Empty: it needs none.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Connectivity(pub String);

impl Parse<'_> for Connectivity {
    fn parse(value: &Value) -> Parsed<Self> {
        let text = value.as_str().unwrap_or("?").trim().to_ascii_lowercase();
        match text.split_once('#').unwrap_or((&text, "")) {
            ("" | "none" | "http" | "full", "" | "ipv4" | "ipv6") => Ok(Connectivity(text)),
            _ => Err("full, http or none, optionally followed by #IPv4 or #IPv6"),
        }
    }
}
