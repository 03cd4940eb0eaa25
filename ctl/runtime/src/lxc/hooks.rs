// SPDX-License-Identifier: GPL-2.0
//! The hooks with which LXC starts a container whose init is a placeholder (lxc.container.conf(5)).
//!
//! Each asks the agent, and fails the start if that is dead. Once the workspace is gone they do nothing, since the monitor
//! keeps them for a reboot of the container.

use crate::container::image::ContainerImage;
use crate::container::workspace::Workspace;
use crate::container::wrapper;
use crate::lxc::monitor;
use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use pmig_host::bridges;
use pmig_host::view;
use pmig_sys::command;
use pmig_sys::park::ExecTrap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::io::Read;
use std::io::Write;
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::path::PathBuf;
use std::thread;

/// The runtime that a hook names to [`wrapper::RUNTIME_VERB`].
pub const NAME: &str = "lxc";
/// `lxc.hook.pre-start`: Incus has mounted the container's volume, and has created its veth pairs.
pub(crate) const PRE_START: &str = "pre-start";
/// `lxc.net.N.script.up`: LXC has created a veth pair, whose other end is still down.
pub(crate) const VETH: &str = "veth";
/// `lxc.hook.start-host`: the init is about to be executed.
pub(crate) const START: &str = "start";
/// How often the agent checks whether the start has ended, in milliseconds.
const TICK: u16 = 20;

/// What a hook does: passes its arguments to the agent at `socket`, and waits for its consent.
pub fn ask(socket: &Path, words: &[OsString]) -> io::Result<()> {
    let mut agent = UnixStream::connect(socket)?;
    let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
    serde_json::to_writer(&agent, &words)?;
    agent.shutdown(Shutdown::Write)?;
    agent.read_exact(&mut [0])
}

/// The agent's end.
#[derive(Debug)]
pub(crate) struct Hooks {
    script: PathBuf,
    listener: UnixListener,
}

impl Hooks {
    pub(crate) fn new(workspace: &Workspace) -> io::Result<Self> {
        let (directory, program) = (workspace.path(), wrapper::quoted(wrapper::program()?)?);
        let socket = directory.join("hooks");
        let (verb, own) = (wrapper::RUNTIME_VERB, wrapper::quoted(&socket)?);
        // With `lxc.hook.version = 0` the host's end of a veth pair is an argument.
        let commands = format!(
            r#"exec {program} {verb} {NAME} {own} -- "$1" "$LXC_PID" "$LXC_CONFIG_FILE" "${{7-$LXC_NET_PEER}}""#
        );
        Ok(Self {
            script: wrapper::write_script(&directory, "hook", &commands)?,
            listener: UnixListener::bind(socket)?,
        })
    }

    /// Returns the value of the setting for the hook `kind`.
    pub(crate) fn command(&self, kind: &str) -> io::Result<String> {
        Ok(format!(
            r#"/bin/sh -c '[ ! -e "$0" ] || exec "$0" "$@"' {} {kind}"#,
            wrapper::quoted(&self.script)?
        ))
    }

    /// Serves the hooks while `start` runs, and returns the PID of the placeholder. `fill` runs at [`PRE_START`].
    pub(crate) fn serve(
        self,
        (one, workspace): (&ContainerImage, &Workspace),
        start: impl FnOnce() -> io::Result<()> + Send,
        fill: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<u32> {
        thread::scope(|scope| {
            let start = thread::Builder::new().spawn_scoped(scope, start)?;
            // A container that is in place has no mark, and somebody else may start it.
            let record = |init| {
                workspace.will_create(
                    one.engine,
                    &one.id,
                    &[one.owned(), vec![monitor::run_of(init)?]].concat(),
                )
            };
            let served = self.until_parked(|| start.is_finished(), fill, record);
            let started = start
                .join()
                .map_err(|_| io::Error::other("a thread panicked"))?;
            let init = served?;
            started?;
            init.ok_or_else(|| io::Error::other("the container has started without its hooks"))
        })
    }

    /// Returns `None` if the engine gives up, which then has the reason.
    fn until_parked(
        self,
        has_ended: impl Fn() -> bool,
        fill: impl FnOnce() -> io::Result<()>,
        record: impl FnOnce(u32) -> io::Result<()>,
    ) -> io::Result<Option<u32>> {
        let mut fill = Some(fill);
        while !has_ended() {
            if !matches!(
                poll(
                    &mut [PollFd::new(self.listener.as_fd(), PollFlags::POLLIN)],
                    TICK
                ),
                Ok(1)
            ) {
                continue;
            }
            let (mut hook, _) = self.listener.accept()?;
            let [kind, pid, config, veth]: [String; 4] =
                serde_json::from_reader(io::BufReader::new(&hook))?;
            match kind.as_str() {
                VETH => bridges::set_master(interface(&veth, "ifindex")?, 0)?,
                PRE_START => {
                    for name in links(&fs::read_to_string(view::on_host(Path::new(&config)))?) {
                        bridges::set_master(interface(name, "iflink")?, 0)?;
                    }
                    fill.take().map_or(Ok(()), |fill| fill())?;
                }
                _ => {
                    let pid = pid.parse().map_err(io::Error::other)?;
                    record(pid)?;
                    let trap = ExecTrap::set(pid)?;
                    hook.write_all(&[0])?;
                    let parked = trap.park(command::LONG);
                    return parked.map(|()| Some(pid)).map_err(|error| {
                        io::Error::other(format!("the init of the container: {error}"))
                    });
                }
            }
            hook.write_all(&[0])?;
        }
        Ok(None)
    }
}

/// Reads an interface index of the device `name` from sysfs.
fn interface(name: &str, file: &str) -> io::Result<u32> {
    let text = fs::read_to_string(view::on_host(
        &Path::new("/sys/class/net").join(name).join(file),
    ))?;
    text.trim().parse().map_err(io::Error::other)
}

/// Returns the devices that a configuration of Incus hands to the container.
fn links(config: &str) -> impl Iterator<Item = &str> {
    let settings = config.lines().filter_map(|line| line.split_once(" = "));
    settings
        .filter(|(key, _)| key.starts_with("lxc.net.") && key.ends_with(".link"))
        .map(|(_, name)| name.trim())
}
