//! The web console: server-rendered pages for creating, watching and repairing tasks.
//!
//! The console is an ordinary client of the admin API. It sends the signed-in user's token, and has
//! no credentials and no rules of its own: coordinators decide what is permitted, and
//! `tidewire-document` decides what is valid. Where a cluster asks for no token, the console admits
//! the same local users as a coordinator does.
//!
//! A request passes through `server`, `guard` and `routes`, which hands a `RequestContext` to a
//! handler in `pages`. Handlers render the templates in `templates/`. `assets/console.js` updates a
//! page by fetching it again, so there is no second rendering path.

mod chart;
mod context;
mod document;
mod form;
mod format;
mod guard;
mod lru;
mod pages;
mod paging;
mod params;
mod remedy;
mod routes;
mod samples;
mod server;
mod session;
mod sorting;

pub use server::{Console, ConsoleSettings};
