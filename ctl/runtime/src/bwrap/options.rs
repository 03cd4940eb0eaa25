// SPDX-License-Identifier: GPL-2.0
//! Turns the command line of a bwrap into the options that make its sandbox again (bwrap(1)).

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

/// The options that shape the namespaces and mounts, by their number of values.
const KEPT: [&str; 3] = [
    "unshare-all share-net unshare-user unshare-user-try unshare-ipc unshare-pid unshare-net unshare-uts unshare-cgroup \
     unshare-cgroup-try disable-userns assert-userns-disabled as-pid-1 not-a-security-boundary",
    "uid gid hostname remount-ro proc dev tmpfs mqueue dir perms size",
    "bind bind-try dev-bind dev-bind-try ro-bind ro-bind-try symlink chmod",
];
/// Those whose effect migrates with the processes, or that only talk to bwrap's caller.
const DROPPED: [&str; 3] = [
    "clearenv die-with-parent level-prefix new-session",
    "add-seccomp-fd argv0 block-fd cap-drop chdir info-fd json-status-fd lock-file seccomp unsetenv",
    "file setenv",
];

/// Returns the number of values of an option in `table`.
fn arity(table: [&str; 3], name: &str) -> Option<usize> {
    table
        .iter()
        .position(|names| names.split(' ').any(|one| one == name))
}

/// Returns the options of `cmdline` that the destination repeats, or else the one that it cannot. `exists` tells whether the
/// source of an optional bind mount does here. The destination must then have it, and must not add it otherwise.
pub(super) fn of(cmdline: &[u8], exists: impl Fn(&[u8]) -> bool) -> Result<Vec<OsString>, String> {
    let mut words = cmdline.split(|byte| *byte == 0).skip(1);
    let mut kept: Vec<&[u8]> = Vec::new();
    while let Some(word) = words
        .next()
        .filter(|word| word.starts_with(b"--") && *word != b"--")
    {
        let name = String::from_utf8_lossy(&word[2..]);
        match (arity(KEPT, &name), arity(DROPPED, &name)) {
            (Some(count), _) if name.ends_with("bind-try") => {
                let values: Vec<_> = words.by_ref().take(count).collect();
                if values.first().is_some_and(|source| exists(source)) {
                    kept.extend(word.strip_suffix(b"-try").into_iter().chain(values));
                }
            }
            (Some(count), _) => kept.extend([word].into_iter().chain(words.by_ref().take(count))),
            (None, Some(count)) => {
                words.by_ref().take(count).for_each(drop);
                // It would apply to the next option.
                if name == "file" && kept.iter().nth_back(1) == Some(&&b"--perms"[..]) {
                    kept.truncate(kept.len() - 2);
                }
            }
            (None, None) => return Err(format!("bwrap has the option --{name}")),
        }
    }
    Ok(kept
        .into_iter()
        .map(|word| OsString::from_vec(word.to_vec()))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repeated(line: &str) -> Result<String, String> {
        let kept = of(line.replace(' ', "\0").as_bytes(), |path| path == b"/here")?;
        Ok(kept.join(" ".as_ref()).to_string_lossy().into_owned())
    }

    #[test]
    fn only_what_shapes_the_sandbox_is_repeated() {
        let line = "bwrap --ro-bind /usr /usr --setenv --dev x --perms 600 --file 5 /a --unshare-all --seccomp 9 --dev /dev sh --tmpfs /x";
        assert_eq!(
            repeated(line).as_deref(),
            Ok("--ro-bind /usr /usr --unshare-all --dev /dev")
        );
        assert_eq!(
            repeated("bwrap --unshare-pid -- --args").as_deref(),
            Ok("--unshare-pid")
        );
        assert_eq!(
            repeated("bwrap --args 3 sh"),
            Err("bwrap has the option --args".to_owned())
        );
        assert_eq!(
            repeated("bwrap --bind-try /here /a --ro-bind-try /gone /b sh").as_deref(),
            Ok("--bind /here /a")
        );
    }
}
