//! The objects as they would be after some changes, for dry runs.

use super::{MetaView, Pools};
use crate::meta::replay::Level;
use crate::meta::{Object, check};
use moso_proto::level::LEVEL;

impl MetaView {
    /// The view if these objects were put: kind, name and JSON of each. New ones get numbers that nothing has.
    ///
    /// # Errors
    /// Why the meta group would refuse one of them.
    pub fn changed<'a>(&self, puts: impl Iterator<Item = (&'a str, &'a str, &'a str)>) -> Result<MetaView, String> {
        let mut view = self.clone();
        for ((kind, name, json), unused) in puts.zip((0..u32::MAX).rev()) {
            let json = check::canonical(kind, name, json, Level(LEVEL)).map_err(|e| format!("{kind} {name}: {e}"))?;
            let id = view.queue(name).map_or(unused, |queue| queue.id);
            let (kind, name, author) = (kind.to_owned(), name.to_owned(), String::new());
            let object = Object { kind, name, version: self.version, json, author, time_ms: 0, id };
            view.put(&object.kind, &object.name, Some(&object)).map_err(|error| error.to_string())?;
        }
        view.pools = Some(Pools::new(&view.queues).into());
        Ok(view)
    }
}
