// SPDX-License-Identifier: GPL-2.0
//! Boots a twin with systemd-nspawn, and stops it.
//!
//! The twin shares the spare's kernel, and must start no second copy of anything. So its boot starts only what is listed here: the
//! targets of systemd lose their other dependencies, while each unit stays enabled and can be started.
//!
//! It boots while the server still runs the work, and waits with its agent until it owns that. Until then it is deaf and mute on the
//! network, and writes only to what the replication leaves out.
//!
//! It has no user namespace. Only root of the initial one can open `/proc/PID/map_files`, as a checkpoint does (fs/proc/base.c), and
//! see the `trusted.` attributes that the layers of the server's containers have (fs/xattr.c).

use crate::apparmor::SECURITYFS;
use crate::file_systems::STATE;
use crate::file_systems::USED_BY_THE_SPARE;
use crate::inside;
use crate::segment;
use crate::store::Record;
use crate::store::Stage;
use crate::store::Twin;
use nix::sched::CloneFlags;
use pmig_host::unit_name;
use pmig_sys::atomic_file::Durability;
use pmig_sys::command;
use pmig_sys::deadline::Deadline;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::setns;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use rustix::fs::Mode;
use rustix::fs::OFlags;
use rustix::fs::ResolveFlags;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::time::UNIX_EPOCH;

/// The program that the spare needs.
pub const NSPAWN: &str = "/usr/bin/systemd-nspawn";
/// The time for journald to write its last lines. systemd would wait 90 s for a process that ignores `SIGTERM`, while the work is frozen.
const HALT_LIMIT: Duration = Duration::from_secs(3);
/// The targets that any service pulls in.
#[rustfmt::skip]
const BOOT_TARGETS: [&str; 11] = [
    "basic", "local-fs", "network", "network-online", "network-pre", "paths", "remote-fs", "sockets", "swap", "sysinit", "timers",
];
/// What they still start. If binfmt_misc were mounted, the twin's shutdown would erase the spare's rules.
#[rustfmt::skip]
const STARTED: [&str; 14] = [
    "dbus.socket", "dev-hugepages.mount", "dev-mqueue.mount",
    "sys-fs-fuse-connections.mount", "sys-kernel-config.mount", "sys-kernel-debug.mount", "sys-kernel-tracing.mount",
    "systemd-journal-flush.service", "systemd-journald-dev-log.socket", "systemd-journald.service", "systemd-journald.socket",
    "systemd-sysctl.service", "systemd-tmpfiles-setup.service", "systemd-userdbd.socket",
];
/// The drop-ins that keep the twin's boot from changing the spare's kernel, and from deleting files.
const COMMANDS: [(&str, &str); 2] = [
    (
        "systemd-sysctl",
        "/usr/lib/systemd/systemd-sysctl --prefix=/net",
    ),
    (
        "systemd-tmpfiles-setup",
        "systemd-tmpfiles --create --boot --prefix=/run --prefix=/tmp",
    ),
];
/// The server's containers need these, which would not start in a container.
const NOT_IN_CONTAINERS: [&str; 2] = ["incus-lxcfs", "lxcfs"];
/// The services that do not wait for [`ENTER`], besides those that are [`STARTED`]. All others do, whatever pulls them in.
#[rustfmt::skip]
const EARLY: [&str; 6] = [
    "dbus.service", "modprobe@.service", "pmig-agent.service", "pmig-pids.service", "pmig-twin-enter.service", "systemd-userdbd.service",
];
/// Nothing runs in a twin that lacks its firewall, or does not own the work. A shutdown must stop it, since systemd-halt.service waits
/// for it too. If it remained active, its stop would close a cycle with logind and the agent.
const ENTER: &str = "[Unit]
Description=Wait for the server's work
After=pmig-agent.service
FailureAction=exit-force
[Service]
Type=oneshot
ExecStart=/usr/sbin/pmigctl twin enter
StandardError=journal+console
";

impl Twin {
    fn unit(&self) -> String {
        format!("pmig-twin@{}.service", self.name)
    }

    fn switch_unit(&self) -> String {
        format!("pmig-twin-switch@{}.service", self.name)
    }

    /// Starts it and its switch, unless they run. Its boot goes on afterwards, up to [`inside::READY`] unless it owns the work.
    pub fn start(&self) -> io::Result<()> {
        if !self.is_running()? {
            stored::remove(&self.shared(inside::OUTCOME))?;
        }
        command::run(&["systemctl", "start", "--", &self.unit()]).map(drop)
    }

    /// Lets its boot and its switch go on, now or once they have started. `record` must be durable.
    pub fn admit(&self, Record { server, .. }: &Record) -> io::Result<()> {
        stored::create_private_directory(&self.shared("units"))?;
        if !self.has_run()? {
            fs::write(self.shared(inside::TRIAL), "")?;
        }
        let (of_system, of_users) = (server.work.iter().map(String::as_str))
            .partition::<Vec<_>, _>(|unit| unit_name::split(unit).0.is_none());
        fs::write(self.shared(inside::USER_UNITS), of_users.join("\n"))?;
        let work = format!(
            "[Unit]\nDescription=The server's work\nWants={}\n",
            of_system.join(" ")
        );
        fs::write(self.shared("units").join(inside::WORK_TARGET), work)?;
        fs::write(self.shared(inside::OWNS), "")
    }

    /// Returns whether it has been started since it was last unplugged.
    pub fn is_plugged(&self) -> io::Result<bool> {
        self.runtime.try_exists()
    }

    /// Returns whether it runs, or is about to.
    pub fn is_running(&self) -> io::Result<bool> {
        let state = command::run(&[
            "systemctl",
            "show",
            "--value",
            "--property=ActiveState",
            "--",
            &self.unit(),
        ])?;
        Ok(!matches!(state.trim(), "inactive" | "failed"))
    }

    /// Returns the last lines of its console and of its switch.
    pub fn last_words(&self) -> String {
        let units = [self.unit(), self.switch_unit()].map(|unit| format!("--unit={unit}"));
        let lines = command::run(&[
            "journalctl",
            "--output=cat",
            "--lines=6",
            &units[0],
            &units[1],
        ]);
        lines
            .unwrap_or_else(|error| error.to_string())
            .trim()
            .replace('\n', "; ")
    }

    /// Returns the PID of its systemd.
    fn leader(&self) -> io::Result<u32> {
        let show = [
            "machinectl",
            "show",
            "--value",
            "--property=Leader",
            "--",
            &self.name,
        ];
        command::run(&show)?
            .trim()
            .parse()
            .map_err(io::Error::other)
    }

    fn signal(&self, name: &str) -> io::Result<()> {
        let signal = format!("--signal={name}");
        command::run(&[
            "machinectl",
            "kill",
            "--kill-whom=leader",
            &signal,
            "--",
            &self.name,
        ])
        .map(drop)
    }

    /// Ends all its processes at once, and not unit by unit. Its work must be saved, and its engines and loggers stopped.
    pub fn halt(&self) -> io::Result<()> {
        let root = procfs::path::of(self.leader()?, "root");
        self.signal("SIGRTMIN+13")?;
        let has_ended = || fs::read_link(&root).is_err();
        if Deadline::after(HALT_LIMIT).wait_until(Duration::from_millis(10), has_ended) {
            return Ok(());
        }
        tracing::info!("a process of the twin does not end, and is killed");
        self.signal("SIGKILL")
            .or_else(|error| has_ended().then_some(()).ok_or(error))
    }

    /// Opens the file at `path` in the running twin, without following a symlink of its users. `O_PATH` is all that it allows.
    pub fn reach(&self, path: &Path) -> io::Result<OwnedFd> {
        let root = fs::File::open(procfs::path::of(self.leader()?, "root"))?;
        let (flags, how) = (
            OFlags::PATH | OFlags::CLOEXEC,
            ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS,
        );
        Ok(rustix::fs::openat2(root, path, flags, Mode::empty(), how)?)
    }

    /// Runs `work` in its network namespace.
    pub fn in_network<T: Send>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        setns::within(fs::File::open(segment::namespace_of(self))?.as_fd(), work)
    }

    fn stop_unit(unit: &str) -> io::Result<()> {
        let mut stop = Command::new("systemctl");
        command::run_within(stop.args(["stop", "--", unit]), unit, command::LONG)?;
        // It fails if systemd has already forgotten the unit.
        let _ = command::run(&["systemctl", "reset-failed", "--", unit]);
        Ok(())
    }

    /// Shuts it down, and archives its journal. Its switch goes on.
    pub fn stop(&self, record: &Record) -> io::Result<()> {
        Self::stop_unit(&self.unit())?;
        let time = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        let journals = self.locate(&record.server.file_systems, "/var/log/journal".as_ref());
        for machine in stored::entries(&journals)? {
            for file in stored::list(&machine, "journal")? {
                let stem = file.file_stem().unwrap_or_default().to_string_lossy();
                // journalctl reads files of that name, and journald deletes them in their time.
                if !stem.contains('@') {
                    fs::rename(
                        &file,
                        file.with_file_name(format!("{stem}@{time:016x}-{:016x}.journal~", 0)),
                    )?;
                }
            }
        }
        Ok(())
    }

    /// Takes it off the network, after [`Self::stop`].
    pub fn unplug(&self) -> io::Result<()> {
        Self::stop_unit(&self.switch_unit())?;
        self.unload_policy()?;
        segment::remove(self)
    }

    /// Becomes systemd-nspawn for it. It returns only with an error.
    pub fn boot(&self) -> io::Result<()> {
        let record = self.bootable()?;
        let (server, shared) = (&record.server, self.shared(""));
        self.write_units(&record)?;
        if record.stage == Stage::Owner {
            self.admit(&record)?;
            inside::set_gate_at(&self.shared(inside::SWITCH), inside::Gate::Closed)?;
        }
        server
            .firewall
            .store(&self.shared(inside::FIREWALL), Durability::Volatile)?;
        fs::write(self.shared(inside::HOSTNAME), &server.hostname)?;
        fs::write(self.shared("resolv.conf"), &server.resolver)?;
        let of_boot = server.file_systems.of_boot.iter().map(PathBuf::as_path);
        for empty in of_boot.chain(["/boot", "/var/log/journal"].map(Path::new)) {
            fs::create_dir_all(self.locate(&server.file_systems, empty))?;
        }
        let release = nix::sys::utsname::uname()?;
        let modules = Path::new("/usr/lib/modules").join(release.release());
        let mut nspawn = Command::new(NSPAWN);
        nspawn
            .args([
                "--boot",
                "--quiet",
                "--keep-unit",
                "--settings=no",
                "--link-journal=no",
                "--console=read-only",
            ])
            .args(["--resolv-conf=off", "--timezone=off", "--capability=all"])
            .args(["--machine", &self.name])
            .arg("--directory")
            .arg(self.root_of(&server.file_systems.trees[0]))
            .arg("--network-namespace-path")
            .arg(segment::namespace_of(self))
            .arg(bind(&shared, inside::DIRECTORY.as_ref(), true))
            .arg(bind(
                &self.shared("resolv.conf"),
                "/etc/resolv.conf".as_ref(),
                false,
            ))
            .arg(format!(
                "--setenv=SYSTEMD_UNIT_PATH={}:",
                inside::path("units").display()
            ))
            // The agent needs all that root has on a host.
            .env("SYSTEMD_SECCOMP", "0")
            .env("SYSTEMD_NSPAWN_API_VFS_WRITABLE", "yes");
        for path in [
            &modules,
            Path::new("/dev/fuse"),
            Path::new("/dev/userfaultfd"),
        ] {
            if path.try_exists()? {
                nspawn.arg(bind(path, path, *path != modules));
            }
        }
        for mount in &server.file_systems.mounts {
            let from = self
                .root_of(&server.file_systems.trees[mount.tree])
                .join(&mount.part);
            nspawn.arg(bind(&from, &mount.point, mount.is_writable));
        }
        for point in &server.file_systems.hidden {
            if self.locate(&server.file_systems, point).try_exists()? {
                nspawn.arg("--inaccessible").arg(point);
            }
        }
        // It mounts sysfs before it joins the namespace, and /sys/class/net would have the spare's interfaces.
        let network = fs::File::open(segment::namespace_of(self))?;
        nix::sched::setns(network, CloneFlags::CLONE_NEWNET)?;
        if self.enter_policy_at_exec()? {
            nspawn.arg(bind(SECURITYFS.as_ref(), SECURITYFS.as_ref(), true));
        }
        Err(nspawn
            .args(["systemd.unit=pmig-twin.target", "fstab=no", "luks=no"])
            .exec())
    }

    fn write_units(&self, Record { server, stage, .. }: &Record) -> io::Result<()> {
        let units = self.shared("units");
        fs::remove_dir_all(&units).unless_gone()?;
        let write = |name: &str, text: &str| {
            let path = units.join(name);
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::write(path, text)
        };
        let plumbing = server.plumbing.join(" ");
        write(
            "pmig-twin.target",
            &format!(
                "[Unit]\nDescription=Twin\nRequires=pmig-twin-enter.service basic.target\n\
                 Wants=pmig-agent.service pmig-resume.service systemd-logind.service systemd-user-sessions.service {plumbing}\n"
            ),
        )?;
        write("pmig-twin-enter.service", ENTER)?;
        write(
            "service.d/pmig-wait.conf",
            "[Unit]\nAfter=pmig-twin-enter.service\n",
        )?;
        for unit in EARLY.iter().chain(&STARTED) {
            write(&format!("{unit}.d/pmig-wait.conf"), "[Unit]\n")?;
        }
        let saved = self.locate(&server.file_systems, &Path::new(STATE).join("reboot"));
        // The agent keeps to the lowest PIDs, which on a server are those of kernel threads.
        if *stage == Stage::Copy || saved.try_exists()? {
            symlink("/dev/null", units.join("pmig-pids.service"))?;
        }
        for (unit, command) in COMMANDS {
            write(
                &format!("{unit}.service.d/twin.conf"),
                &format!("[Service]\nExecStart=\nExecStart={command}\n"),
            )?;
        }
        for unit in NOT_IN_CONTAINERS {
            write(
                &format!("{unit}.service.d/twin.conf"),
                "[Unit]\nConditionVirtualization=\n",
            )?;
        }
        for name in BOOT_TARGETS
            .iter()
            .flat_map(|target| ["wants", "requires"].map(|kind| format!("{target}.target.{kind}")))
        {
            fs::create_dir(units.join(&name))?;
            for parent in &USED_BY_THE_SPARE[..3] {
                let links = stored::entries(
                    &self.locate(&server.file_systems, &Path::new(parent).join(&name)),
                )?;
                for unit in links.iter().filter_map(|link| link.file_name()) {
                    let mask = units.join(&name).join(unit);
                    // A link to /dev/null masks the dependency, and not the unit.
                    if !STARTED.iter().any(|started| unit == *started) && !mask.is_symlink() {
                        symlink("/dev/null", mask)?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns the option of systemd-nspawn that mounts `from` at `to`.
fn bind(from: &Path, to: &Path, is_writable: bool) -> OsString {
    let [from, to] = [from, to].map(|path| {
        path.to_string_lossy()
            .replace('\\', "\\\\")
            .replace(':', "\\:")
    });
    format!("--bind{}={from}:{to}", if is_writable { "" } else { "-ro" }).into()
}
