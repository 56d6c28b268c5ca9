//! Windows's access lists in their text form, SDDL (MS-DTYP §2.5.1).

/// The trusted accounts: the system, the administrators, the built-in administrator, and the file's owner. Like root on Unix, they
/// can gain access to the file whatever its access list says.
const TRUSTED: [&str; 4] = ["SY", "BA", "LA", "OW"];

/// Returns an access list that inherits nothing from the parent folder. `user` is a SID.
pub fn for_owner_only(user: &str, is_folder: bool) -> String {
    let inherited_by = if is_folder { "OICI" } else { "" };
    format!("D:P(A;{inherited_by};FA;;;{user})(A;{inherited_by};FA;;;SY)")
}

/// True if the list gives access only to `user` and the trusted accounts. Returns false if the text cannot be parsed, or if the file
/// has no access list, as on FAT.
pub fn allows_only(list: &str, user: &str) -> bool {
    let Some(list) = list.strip_prefix("D:") else { return false };
    let mut parts = list.split('(');
    if parts.next().is_none_or(|flags| flags.contains("NO_ACCESS_CONTROL")) {
        return false;
    }

    // Access lists use short names for service accounts.
    let user = match user {
        "S-1-5-19" => "LS",
        "S-1-5-20" => "NS",
        other => other,
    };
    parts.all(|entry| match entry.trim_end_matches(')').split(';').collect::<Vec<_>>()[..] {
        ["D", ..] => true,
        ["A", flags, _, _, _, account] => account == user || TRUSTED.contains(&account) || is_inherit_only(flags),
        _ => false,
    })
}

/// `flags` is a sequence of two-letter codes.
fn is_inherit_only(flags: &str) -> bool {
    flags.as_bytes().chunks(2).any(|flag| flag == b"IO")
}

#[cfg(test)]
mod tests {
    use super::*;

    const USER: &str = "S-1-5-21-1-2-3-1001";

    #[test]
    fn accepts_our_own_lists_and_that_of_a_profile_folder() {
        let in_profile = format!("D:AI(A;ID;FA;;;SY)(A;ID;FA;;;BA)(A;ID;FA;;;{USER})");
        let with_entries_that_grant_nothing = format!("D:(D;;FW;;;BU)(A;OICIIO;GA;;;CO)(A;;FR;;;{USER})");

        for list in
            [for_owner_only(USER, false), for_owner_only(USER, true), in_profile, with_entries_that_grant_nothing]
        {
            assert!(allows_only(&list, USER), "{list}");
        }
        assert!(allows_only("D:P(A;;FR;;;NS)", "S-1-5-20"));
    }

    #[test]
    fn refuses_lists_that_let_others_in() {
        for list in [
            "",
            "D:NO_ACCESS_CONTROL",
            "D:(A;;FA;;;WD)",
            "D:AI(A;ID;FA;;;SY)(A;ID;0x1200a9;;;BU)",
            "D:(A;CIOI;FR;;;AU)",
            "D:P(A;;FR;;;S-1-5-21-1-2-3-10011)",
            "D:(XA;;FR;;;WD;(Member_of {SID(BA)}))",
        ] {
            assert!(!allows_only(list, USER), "{list}");
        }
    }
}
