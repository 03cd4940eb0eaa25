// SPDX-License-Identifier: GPL-2.0
//! The names of systemd units. pmig calls the unit `NAME` of a user's manager `user@UID/NAME`.

/// Returns the UID of the manager that has the unit `name`, unless that is the system's, and what the manager calls it.
pub fn split(name: &str) -> (Option<u32>, &str) {
    let of_user = || {
        let (digits, local) = name.strip_prefix("user@")?.split_once('/')?;
        let uid: u32 = digits.parse().ok()?;
        (uid.to_string() == digits).then_some((Some(uid), local))
    };
    of_user().unwrap_or((None, name))
}

/// Returns what its manager calls the unit `name`. Its files and its cgroup have that name.
pub fn local(name: &str) -> &str {
    split(name).1
}

/// Returns the name of the unit that the manager of `uid` calls `local`.
pub fn of_user(uid: u32, local: &str) -> String {
    format!("user@{uid}/{local}")
}

/// Returns the cgroup of the manager of `uid`.
pub fn manager_cgroup(uid: u32) -> String {
    format!("/user.slice/user-{uid}.slice/user@{uid}.service")
}

/// Returns the user's service that `cgroup` belongs to, and the cgroup of that service.
pub fn user_service(cgroup: &str) -> Option<(String, &str)> {
    // Managers in containers are not below `/user.slice`.
    let (uid, _) = cgroup.strip_prefix("/user.slice/user-")?.split_once('.')?;
    let uid = uid.parse().ok()?;
    let manager = manager_cgroup(uid);
    let mut end = manager.len();
    for part in cgroup.strip_prefix(&manager)?.strip_prefix('/')?.split('/') {
        end += 1 + part.len();
        if part.ends_with(".service") {
            return Some((of_user(uid, part), cgroup.get(..end)?));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_of_a_user_has_one_name() {
        assert_eq!(split("user@7/a@1.service"), (Some(7), "a@1.service"));
        for other in ["user@7.service", "user@07/a.service", "user@/a.service"] {
            assert_eq!(split(other), (None, other));
        }
    }

    #[test]
    fn services_of_users_are_known_by_their_cgroups() {
        let manager = manager_cgroup(7);
        let service = format!("{manager}/app.slice/job.service");
        assert_eq!(
            user_service(&format!("{service}/worker")),
            Some(("user@7/job.service".to_owned(), &*service))
        );
        assert_eq!(user_service(&format!("{manager}/app.slice/a.scope")), None);
        let contained = format!("/machine.slice/libpod-1.scope{service}");
        assert_eq!(user_service(&contained), None);
    }
}
