//! What a crate needs in order to continue tasks that were accepted under other rules: the trait [`Foreign`], and the
//! helpers that it shares with this crate, besides those in [`job`](crate::job).

pub use crate::calls::tasks::amend::{changes, check_template, reject};
pub use crate::calls::tasks::growth::{missing, set_list};
pub use crate::calls::tasks::resplit::files_max;
pub use crate::http::reply::Refusal;
pub use crate::rucio::inputs::{Listed, Wanted, datasets};
pub use crate::rucio::outputs::{BATCH, Catalogue, Dataset, PAUSE};
pub use crate::service::Call;
pub use crate::service::foreign::{Change, Foreign, ForeignTask, Part};
pub use crate::service::long_params::{BLOB, FOLDER};
pub use crate::service::queues::near_of;
pub use crate::task::files::{Readers, Stage, file_of, invalid, named, stages};
pub use crate::task::follow::Read;
