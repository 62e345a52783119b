//! What every page shows above its content.

use std::any::Any;

/// The pages of the menu, each with the beginning of the paths that belong to it.
const MENU: [(&str, &str, &str); 13] = [
    ("Now", "/", "//"),
    ("Tasks", "/tasks", "/task"),
    ("Jobs", "/jobs", "/job"),
    ("Schedules", "/schedules", "/schedules"),
    ("Failures", "/failures", "/failures"),
    ("Errors", "/errors", "/errors"),
    ("Queues", "/queues", "/queue"),
    ("Workers", "/workers", "/worker"),
    ("Users", "/users", "/user"),
    ("Shares", "/shares", "/shares"),
    ("History", "/history", "/history"),
    ("Cluster", "/cluster", "/cluster"),
    ("Audit", "/audit", "/audit"),
];

/// Cluster and user are empty until the visitor has logged in.
#[derive(Clone, Default)]
pub struct Header {
    pub cluster: String,
    pub user: String,
    pub path: String,
    pub is_logged_in: bool,
}

impl Header {
    /// The name of each page, its address, and whether the visitor is there.
    pub fn menu(&self) -> impl Iterator<Item = (&'static str, &'static str, bool)> {
        MENU.into_iter().map(|(name, to, start)| (name, to, self.path == to || self.path.starts_with(start)))
    }

    /// As the templates get it.
    pub fn value(&self) -> (&'static str, &dyn Any) {
        ("header", self)
    }
}
