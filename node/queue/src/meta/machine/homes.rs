//! Lets the table of [homes](moso_proto::homes) change only in the steps that the shards can follow.

use super::{AUTHOR_MOSO, MetaMachine, Refusal, check, kind};
use moso_proto::Code;
use moso_proto::homes::{Homes, NAME};

impl MetaMachine {
    /// A new table must begin a move, or complete the current one.
    pub(super) fn check_homes(&self, new: &Homes) -> Result<(), Refusal> {
        let stored = self.get(kind::HOMES, NAME).and_then(|object| check::parse(kind::HOMES, &object.json).ok());
        let (old, invalid): (Homes, _) = (stored.unwrap_or_default(), |text| Refusal::new(Code::Invalid, text));
        let expected = match new.handover {
            Some(handover) => {
                let (to, usable) = (new.of(handover.range.first), self.growth().usable);
                if !(1..=usable).contains(&to) {
                    return Err(invalid(format!("a home must be one of the shards 1 to {usable}, not {to}")));
                }
                old.moved(handover.range, to).map_err(invalid)?
            }
            None => old.settled(),
        };
        match *new == expected {
            true => Ok(()),
            false => {
                Err(invalid(format!("the table must differ from that of epoch {} by exactly one move", old.epoch)))
            }
        }
    }

    /// Starts again as after an upgrade, because the shards of a backup forget their homes.
    pub(super) fn reset_homes(&mut self, time_ms: u64) {
        if self.get(kind::HOMES, NAME).is_some() {
            let key = (kind::HOMES.to_owned(), NAME.to_owned());
            self.record(time_ms, key, check::to_json(&Homes::default()), AUTHOR_MOSO.to_owned(), 0);
        }
    }
}
