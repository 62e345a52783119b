//! The orders in which jobs and tasks can be listed.

/// The order of a list.
///
/// On the wire, it is a part of the cursor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ListOrder {
    /// Shard by shard, with the live entries of each before its ended ones.
    #[default]
    ByShard,
    /// A single page with the newest entries.
    Newest,
    /// Like `ByShard`, but misses no job of the selector's tasks that is retried meanwhile. Live jobs come twice.
    Complete,
}

impl ListOrder {
    /// The cursor of the first page, which is also the prefix of all later cursors.
    pub const fn first_cursor(self) -> &'static str {
        match self {
            ListOrder::ByShard => "",
            ListOrder::Newest => "newest",
            ListOrder::Complete => "complete",
        }
    }

    /// Splits a cursor into the order and the position in it.
    pub fn split(cursor: &str) -> (ListOrder, &str) {
        match cursor.strip_prefix(ListOrder::Complete.first_cursor()) {
            Some(position) => (ListOrder::Complete, position),
            None if cursor == ListOrder::Newest.first_cursor() => (ListOrder::Newest, ""),
            None => (ListOrder::ByShard, cursor),
        }
    }
}

#[cfg(feature = "messages")]
impl crate::v1::ListRequest {
    /// Asks for the first page of a list.
    pub fn first_page(selector: impl Into<Option<crate::v1::Selector>>, order: ListOrder, limit: u32) -> Self {
        Self { selector: selector.into(), limit, cursor: order.first_cursor().to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::ListOrder::{self, *};

    #[test]
    fn released_cursors_keep_their_meaning() {
        assert_eq!(
            ["", "2.l.7", "newest", "newest2", "complete", "complete2.l.7"].map(ListOrder::split),
            [
                (ByShard, ""),
                (ByShard, "2.l.7"),
                (Newest, ""),
                (ByShard, "newest2"),
                (Complete, ""),
                (Complete, "2.l.7")
            ]
        );
    }
}
