//! Decides whether a user of this machine is trusted without a token.

use std::{fs, io};

use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{Fault, Remedy};
use uzers::User;

use crate::{refusal, unidentified};

/// The group that the package creates.
const TRUSTED_GROUP: &str = "tidewire";
/// The ID under which a user namespace shows every user that it does not map.
const OVERFLOW_UID: u32 = 65_534;

/// Accepts root, the user of this process and the members of [`TRUSTED_GROUP`].
///
/// A socket has no groups, so they come from the user database. A change there applies to the next
/// connection.
pub(crate) fn check(uid: u32) -> Result<(), Fault> {
    if uid == OVERFLOW_UID && !maps_all_users().map_err(unidentified)? {
        return Err(unidentified("it may be outside the server's user namespace"));
    }
    let own = rustix::process::geteuid().as_raw();
    if uid == 0 || uid == own {
        return Ok(());
    }
    let user = uzers::get_user_by_uid(uid);
    if user.as_ref().is_some_and(|user| is_member(user, TRUSTED_GROUP)) {
        return Ok(());
    }

    let message = format!(
        "is not root, the server's user (uid {own}) or a known member of the group \
         {TRUSTED_GROUP}, and only those need no token"
    );
    let as_server = Remedy::from("connect as the server's user or as root");
    let Some(user) = user else {
        return Err(refusal(format!("uid {uid}"), message).remedy(as_server));
    };
    let name = user.name().to_string_lossy();
    let join = Remedy::from("have root add the user to the group, which gives it full control")
        .commands([
            format!("groupadd --force --system {TRUSTED_GROUP}"),
            format!("usermod --append --groups {TRUSTED_GROUP} {}", shell_word(&name)),
        ]);
    Err(refusal(format!("user {name}"), message).remedy(as_server.or(join)))
}

/// Returns whether the user database confirms the membership. The primary group counts too.
fn is_member(user: &User, group: &str) -> bool {
    user.groups().is_some_and(|groups| groups.iter().any(|known| known.name() == group))
}

/// Returns whether this process sees every user of the machine under an ID of its own.
fn maps_all_users() -> io::Result<bool> {
    match fs::read_to_string("/proc/self/uid_map") {
        Ok(map) => Ok(map.split_whitespace().eq(["0", "0", "4294967295"])),
        // A kernel without user namespaces lacks only this file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => fs::exists("/proc/self"),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_is_trusted_and_a_user_without_an_account_is_not() {
        assert_eq!(check(0), Ok(()));
        assert_eq!(check(3_999_999_999).unwrap_err().object, "uid 3999999999");
    }

    #[test]
    fn primary_group_counts_as_a_membership() {
        let root = uzers::get_user_by_uid(0).unwrap();
        let primary = uzers::get_group_by_gid(root.primary_group_id()).unwrap();
        assert!(is_member(&root, primary.name().to_str().unwrap()));
        assert!(!is_member(&root, "no-such-group"));
    }
}
