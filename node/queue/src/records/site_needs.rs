//! What a pilot's job requires of a site. Like other requirements these are tags, but dispatch compares them with the
//! queue's data, because pilots do not describe their site.

use super::class::ClassKey;
use crate::base::limits::TAGS_MAX;
use moso_proto::pilot;
use std::fmt;

/// The tag in the offer of a pilot whose site's storage takes no files at the moment.
pub const STORAGE_CLOSED: &str = "panda:storage-closed";
/// The tag in the offer of a pilot whose site has no storage that can be read at the moment.
pub const STORAGE_UNREADABLE: &str = "panda:storage-unreadable";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SiteNeed<'a> {
    /// Its pilots start containers.
    Containers,
    /// `ARCH-VENDOR-INSTRUCTIONS`, in which an empty part matches anything. Of several, any one will do.
    Cpu(&'a str),
    /// A GPU of this vendor.
    Gpu(&'a str),
    /// All its machines have this type of processor.
    OnlyCpu(&'a str),
    /// `ACCESS#STACK`, such as `http#IPv6`. Either part may be missing.
    Network(&'a str),
    /// Its policy allows this kind of work, and its storage takes the outputs.
    Work(&'a str),
    /// The expected run time holds for cores of this many HS06.
    CorePower(u32),
    /// So many seconds of the expected run time do not depend on the cores.
    BaseTime(u32),
    /// It allows this `processingType`.
    Processing(&'a str),
    /// This storage takes the outputs.
    Destination(&'a str),
}

impl<'a> SiteNeed<'a> {
    pub fn of_tag(tag: &'a str) -> Option<Self> {
        let rest = tag.strip_prefix("panda:")?;
        Some(match rest.split_once('=').unwrap_or((rest, "")) {
            ("containers", "") => SiteNeed::Containers,
            ("cpu", cpu) => SiteNeed::Cpu(cpu),
            ("gpu", vendor) => SiteNeed::Gpu(vendor),
            ("only-cpu", cpu) => SiteNeed::OnlyCpu(cpu),
            ("network", network) => SiteNeed::Network(network),
            ("work", kind) => SiteNeed::Work(kind),
            ("corepower", power) => SiteNeed::CorePower(power.parse().ok()?),
            ("basetime", seconds) => SiteNeed::BaseTime(seconds.parse().ok()?),
            ("processing", kind) => SiteNeed::Processing(kind),
            ("to", storage) => SiteNeed::Destination(storage),
            _ => return None,
        })
    }
}

/// Writes the tag.
impl fmt::Display for SiteNeed<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SiteNeed::Containers => write!(out, "panda:containers"),
            SiteNeed::Cpu(cpu) => write!(out, "panda:cpu={cpu}"),
            SiteNeed::Gpu(vendor) => write!(out, "panda:gpu={vendor}"),
            SiteNeed::OnlyCpu(cpu) => write!(out, "panda:only-cpu={cpu}"),
            SiteNeed::Network(network) => write!(out, "panda:network={network}"),
            SiteNeed::Work(kind) => write!(out, "panda:work={kind}"),
            SiteNeed::CorePower(power) => write!(out, "panda:corepower={power}"),
            SiteNeed::BaseTime(seconds) => write!(out, "panda:basetime={seconds}"),
            SiteNeed::Processing(kind) => write!(out, "panda:processing={kind}"),
            SiteNeed::Destination(storage) => write!(out, "panda:to={storage}"),
        }
    }
}

impl ClassKey {
    /// In other jobs, such tags are ordinary ones.
    pub fn site_needs(&self) -> impl Iterator<Item = SiteNeed<'_>> + Clone {
        self.tags.iter().filter(|_| *self.body_type == *pilot::BODY_TYPE).filter_map(|tag| SiteNeed::of_tag(tag))
    }

    /// `None`: the jobs were accepted before the policies of sites were obeyed, or are not part of a PanDA task.
    pub fn kind_of_work(&self) -> Option<&str> {
        self.site_needs().find_map(|need| if let SiteNeed::Work(kind) = need { Some(kind) } else { None })
    }

    pub(crate) fn set_site_needs(&mut self, tags: &[String]) {
        self.tags.retain(|tag| SiteNeed::of_tag(tag).is_none());
        self.tags.extend(tags.iter().map(|tag| tag.as_str().into()));
        self.tags.truncate(TAGS_MAX);
        self.tags.sort_unstable();
        self.tags.dedup();
    }

    /// Sets a run time that was measured. It is not scaled, because the speed of that core is unknown.
    pub(crate) fn set_measured_s(&mut self, expected_s: u32) {
        if std::mem::replace(&mut self.expected_s, expected_s) != expected_s && self.kind_of_work().is_some() {
            self.tags.retain(|tag| !matches!(SiteNeed::of_tag(tag), Some(SiteNeed::CorePower(_))));
        }
    }
}
