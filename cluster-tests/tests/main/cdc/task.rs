//! Operating a task: its life cycle, updates, limits and deletion.

mod leftovers;
mod lifecycle;
mod limits;
mod updates;
