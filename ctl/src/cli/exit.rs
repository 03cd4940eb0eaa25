// SPDX-License-Identifier: GPL-2.0
//! The exit codes, as `--help` and the man page list them.

/// The footer of `--help`. A test compares it with [`ExitStatus`].
pub(super) const HELP: &str = "\
Exit codes:
   0  success; after migrate, the process runs only on the destination
   1  an error without a more specific code
   2  invalid command line
   3  no such process
   4  not movable: the obstacles are listed
   5  protected: a kernel thread, an init process or pmig itself
   6  unknown host, or its agent cannot be reached
   7  protocol error, or the peer has another protocol version
   8  the kernel module is not loaded or has another version
   9  permission denied
  10  the migration failed; the process still runs on the source
  11  the outcome is not known yet: see pmigctl status
  12  drain: some processes stayed; doctor: a check failed
  13  no agent runs on this host

Environment: PMIG_CONFIG, PMIG_SOCKET, PMIG_STATE_DIR, PMIG_TRUST_DIR, PMIG_LOG (log filter),
NO_COLOR.";

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_proto::ExitStatus;

    #[test]
    fn help_lists_every_exit_code() {
        for (index, status) in ExitStatus::ALL.into_iter().enumerate() {
            assert_eq!(usize::from(status.number()), index);
            let line = format!("{:>4}  {}", status.number(), status.description());
            assert!(HELP.contains(&line), "{line}");
        }
    }
}
