// SPDX-License-Identifier: GPL-2.0
//! Finds and starts the program `pmig-relay`, and recognizes the processes that run it.

use crate::files::ClientSetup;
use crate::files::FilesSetup;
use crate::files::ViewSetup;
use crate::mailbox;
use crate::poll;
use crate::setup::Setup;
use crate::view;
use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use nix::fcntl::SealFlag;
use pmig_sys::command;
use pmig_sys::credentials;
use pmig_sys::credentials::FileCredentials;
use pmig_sys::file;
use pmig_sys::gone::UnlessGone;
use pmig_sys::memory;
use pmig_sys::mount::FileSystem;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::status::Status;
use pmig_wire::netlink::DEPUTY_VARIABLE;
use std::ffi::CStr;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::fs::Permissions;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::process::Stdio;
use std::sync::OnceLock;
use std::time::Duration;

/// Where the package installs the program. A copy beside `pmigctl` is preferred.
pub(crate) const INSTALLED: &str = "/usr/libexec/pmig/pmig-relay";
/// The `comm` of a proxy.
pub(crate) const PROXY: &std::ffi::CStr = c"pmig-proxy";
/// The `comm` of a deputy's successor.
pub(crate) const SUCCESSOR: &std::ffi::CStr = c"pmig-deputy";
/// The `comm` of a forwarder.
pub const FORWARDER: &std::ffi::CStr = c"pmig-forward";
/// The `comm` of a homefs server.
pub const FILE_SERVER: &std::ffi::CStr = c"pmig-export";
/// The `comm` of a homefs client.
pub const FILE_CLIENT: &std::ffi::CStr = c"pmig-homefs";
/// The `comm` of a [guard](crate::guard), and of its parent.
pub const GUARD: &std::ffi::CStr = c"pmig-protect";
/// The `comm` of the leader of a logind session.
pub const SESSION: &std::ffi::CStr = c"pmig-session";
/// `SYS_UID_MAX` by default. logind leaves the IPC objects of system users alone.
pub const LAST_SYSTEM_UID: u32 = 999;
/// What a homefs client serves.
pub const FUSE_DEVICE: &str = "/dev/fuse";
/// A client's mounts have this FUSE subtype, followed by its PID.
pub const FUSE_SUBTYPE: &str = "pmig-home-";
/// The default of 128 would leave the link idle for most of each round trip.
#[doc(hidden)]
pub const MIN_READ_AHEAD_KIB: u64 = 2048;
/// How long the program may take to start.
const START_LIMIT: Duration = Duration::from_secs(30);

/// Returns the program as a sealed memfd, whose pages all relays of this agent share.
pub fn open() -> io::Result<BorrowedFd<'static>> {
    static PROGRAM: OnceLock<File> = OnceLock::new();
    if let Some(program) = PROGRAM.get() {
        return Ok(program.as_fd());
    }
    // The caller may act as a user, who must not own it.
    let _root = credentials::assume(Some(&FileCredentials::default()))?;
    let beside = std::env::current_exe()?.with_file_name("pmig-relay");
    let mut file = File::open(beside).or_else(|_| File::open(INSTALLED))?;
    let mut copy = File::from(memory::sealable_memfd(c"pmig-relay")?);
    // A file that is kept cannot be replaced before the agent restarts.
    let mut magic = [0; 4];
    if file.read_exact_at(&mut magic, 0).is_err() || magic != *b"\x7fELF" {
        return Err(io::Error::other("not an ELF file"));
    }
    io::copy(&mut file, &mut copy)?;
    let seals = SealFlag::F_SEAL_WRITE | SealFlag::F_SEAL_SHRINK | SealFlag::F_SEAL_GROW;
    fcntl(&copy, FcntlArg::F_ADD_SEALS(seals))?;
    // An unreadable program is not dumpable from its first instruction on (`would_dump()`, fs/exec.c).
    copy.set_permissions(Permissions::from_mode(0o111))?;
    let program = File::open(procfs::path::own_fd(copy.as_raw_fd()))?;
    Ok(PROGRAM.get_or_init(|| program).as_fd())
}

/// The program as a child of the agent, which it outlives.
#[derive(Debug)]
pub struct Spawned {
    /// Its PID.
    pub pid: u32,
    /// The agent's end of its mailbox.
    pub mailbox: OwnedFd,
}

impl Spawned {
    /// Executes the program as `name`. It waits for its setup, and ends if this is dropped first.
    pub fn new(name: &std::ffi::CStr) -> io::Result<Self> {
        let (mailbox, theirs) = mailbox::pair()?;
        let child = Command::new(procfs::path::own_fd(open()?.as_raw_fd()))
            .arg0(std::ffi::OsStr::from_bytes(name.to_bytes()))
            .env_clear()
            .env(DEPUTY_VARIABLE, "0")
            .current_dir("/")
            .process_group(0)
            .stdin(theirs)
            .stdout(Stdio::null())
            .spawn()?;
        let pid = child.id();
        command::detach(child)?;
        Ok(Self { pid, mailbox })
    }

    /// For an end of homefs: it is small, and the processes would lose their files with it.
    pub fn exempt_from_oom_killer(&self) -> io::Result<()> {
        fs::write(procfs::path::of(self.pid, "oom_score_adj"), "-1000")
    }

    /// Makes it one end of homefs.
    pub fn start(&self, setup: FilesSetup, files: &[OwnedFd]) -> io::Result<()> {
        self.set_up(&Setup::Files(setup), files)
    }

    /// Makes it a homefs client, whose mounts will cover `roots`. Returns a detached mount of its file system.
    pub fn mount(&self, setup: ClientSetup, mut roots: Vec<OwnedFd>) -> io::Result<OwnedFd> {
        let (device, top) = self.new_file_system(&setup)?;
        roots.push(device);
        self.start(FilesSetup::Client(setup), &roots)?;
        init_read_ahead(&top).map(|()| top)
    }

    /// Makes it the client of a view, which falls back on the directory `root` once it is severed. Returns the mount
    /// namespace.
    pub fn mount_view(
        &self,
        setup: ClientSetup,
        mut view: ViewSetup,
        root: OwnedFd,
        serves_shm: bool,
    ) -> io::Result<OwnedFd> {
        let (device, top) = self.new_file_system(&setup)?;
        view.device = file::status_of_cached(top.as_fd())?.device;
        let (second, fill_in) = new_fuse("pmig-fill-in", true)?;
        self.start(
            FilesSetup::View(setup, view.clone()),
            &[root, second, device],
        )?;
        [&top, &fill_in].into_iter().try_for_each(init_read_ahead)?;
        view::assemble(top, &fill_in, &view, serves_shm)
    }

    fn new_file_system(&self, setup: &ClientSetup) -> io::Result<(OwnedFd, OwnedFd)> {
        // A server of root allows everything, also to tasks that have dropped their privileges.
        new_fuse(&format!("{FUSE_SUBTYPE}{}", self.pid), setup.user.uid == 0)
    }

    /// Gives it its role, and waits until it has taken that.
    pub fn set_up(&self, setup: &Setup, files: &[OwnedFd]) -> io::Result<()> {
        let (own, pidfd) = (
            self.mailbox.as_fd(),
            pmig_sys::process::pidfd_open(self.pid)?,
        );
        let files: Vec<_> = [own]
            .into_iter()
            .chain(files.iter().map(AsFd::as_fd))
            .collect();
        mailbox::send(own, setup, &files)?;
        poll::wait(&[own, pidfd.as_fd()], START_LIMIT)?;
        mailbox::require_started(own)
    }
}

/// Executes this program again with these arguments, which are separated by NUL. Fails with `EEXIST` if it is to have a `pid` that
/// is in use. It does not wait.
pub fn spawn_as(
    pid: Option<u32>,
    arguments: &[u8],
    setup: &Setup,
    file: OwnedFd,
) -> io::Result<()> {
    let (own, theirs) = mailbox::pair()?;
    mailbox::send(own.as_fd(), setup, &[own.as_fd(), file.as_fd()])?;
    let arguments = arguments.split(|byte| *byte == 0).map(CString::new);
    let lists = [
        &arguments.collect::<Result<Vec<_>, _>>()?[..],
        &[CString::new(format!("{DEPUTY_VARIABLE}=0"))?],
    ];
    let program = CString::new(procfs::path::of(procfs::path::SELF, "exe"))?;
    pmig_sys::job::spawn_with_pid(pid, &program, lists, theirs.as_fd())
}

/// Returns the device of a new FUSE file system, and a detached mount.
fn new_fuse(subtype: &str, checks_permissions: bool) -> io::Result<(OwnedFd, OwnedFd)> {
    let device = File::options().read(true).write(true).open(FUSE_DEVICE)?;
    let system = FileSystem::new(c"fuse")?;
    let options = format!(
        "fd={},subtype={subtype},source=pmig,rootmode=40000,user_id=0,group_id=0,allow_other",
        device.as_raw_fd()
    );
    options
        .split(',')
        .chain(checks_permissions.then_some("default_permissions"))
        .try_for_each(|option| system.set(option))?;
    let top = system.mount(libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV)?;
    Ok((device.into(), top))
}

/// After `FUSE_INIT`, which can only lower it.
fn init_read_ahead(mount: &OwnedFd) -> io::Result<()> {
    set_read_ahead(
        file::status_of_cached(mount.as_fd())?.device,
        MIN_READ_AHEAD_KIB,
    )
}

/// It applies to the files of a FUSE device that are opened later.
#[doc(hidden)]
pub fn set_read_ahead(device: u64, kib: u64) -> io::Result<()> {
    let number = libc::minor(device);
    let path = format!("/sys/class/bdi/0:{number}/read_ahead_kb");
    match fs::write(path, kib.to_string()) {
        // Reads are only slower.
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Ok(()),
        result => result,
    }
}

/// Fails unless the program starts. A deputy executes it after the commit, when it is too late to refuse.
pub fn check() -> io::Result<()> {
    static WORKS: OnceLock<()> = OnceLock::new();
    if WORKS.get().is_none() {
        Spawned::new(c"pmig-relay")?.set_up(&Setup::Trial, &[])?;
        WORKS.get_or_init(|| ());
    }
    Ok(())
}

/// Returns whether `executable`, a target of `/proc/PID/exe`, is that of a deputy or a proxy.
pub fn is_relay(executable: &Path) -> bool {
    let path = executable.as_os_str().as_bytes();
    path.strip_suffix(b" (deleted)").unwrap_or(path) == b"/memfd:pmig-relay"
}

/// Returns whether a process runs the program under the name `name`.
pub fn is_named(pid: u32, name: &CStr) -> io::Result<bool> {
    let stat = Stat::read(pid).unless_gone()?;
    Ok(stat.is_some_and(|stat| stat.comm() == Some(name.to_bytes())) && is_run_by(pid)?)
}

fn uids(pid: u32) -> io::Result<Option<[u32; 4]>> {
    let status = Status::read(pid).unless_gone()?;
    Ok(status.and_then(|status| status.uids()))
}

/// Returns whether a process is a proxy. Any user can give a process its names, but not its UID.
pub fn is_proxy(pid: u32) -> io::Result<bool> {
    Ok(is_named(pid, PROXY)? && uids(pid)? == Some([0; 4]))
}

/// Returns whether a process is a homefs client.
pub fn is_file_client(pid: u32) -> io::Result<bool> {
    Ok(is_named(pid, FILE_CLIENT)? && matches!(uids(pid)?, Some([0, ..])))
}

/// Returns whether a process runs the program.
pub fn is_run_by(pid: u32) -> io::Result<bool> {
    let executable = fs::read_link(procfs::path::exe(pid)).unless_gone()?;
    Ok(executable.is_some_and(|path| is_relay(&path)))
}

/// Returns whether a child of a deputy is its successor.
pub fn is_successor(pid: u32) -> io::Result<bool> {
    is_named(pid, SUCCESSOR)
}
