//! What jobs need, and what scouts and failures teach.
