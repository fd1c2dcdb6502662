//! Output of `tidewire profile list`.

use std::path::Path;

use serde::Serialize;

use super::{TextTable, or_dash};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ProfileView<'a> {
    pub(crate) name: &'a str,
    pub(crate) current: bool,
    pub(crate) endpoints: Vec<String>,
    pub(crate) ca: Option<&'a Path>,
    pub(crate) has_token: bool,
}

pub(crate) fn profile_table(profiles: &[ProfileView<'_>], wide: bool) -> String {
    TextTable::of(profiles)
        .column("NAME", |profile| profile.name)
        .column("CURRENT", |profile| yes_no(profile.current))
        .column("TOKEN", |profile| yes_no(profile.has_token))
        .column("ENDPOINTS", |profile| profile.endpoints.join(","))
        .column_if(wide, "CA", |profile| or_dash(profile.ca.map(Path::display)))
        .render_or("no profiles; create one with `tidewire profile set`")
}

fn yes_no(yes: bool) -> &'static str {
    if yes { "yes" } else { "no" }
}
