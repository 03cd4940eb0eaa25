// SPDX-License-Identifier: GPL-2.0
//! Replaces pipes, ttys and sockets whose other end stays behind with relay channels in the process image.

use crate::syslog;
use crate::ties::deputy::DeputyPlan;
use crate::ties::find;
use crate::ties::find::Connections;
use crate::ties::find::Tie;
use crate::ties::listeners;
use crate::ties::onward::LocalProxy;
use crate::ties::options;
use pmig_core::obstacle::source::PARENT_WAITS;
use pmig_host::found::Found;
use pmig_host::namespaces::HostNamespaces;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::inet::InetSocketImage;
use pmig_image::process::Image;
use pmig_image::ties::RelayedFile;
use pmig_image::ties::TiesImage;
use pmig_image::tree::Tree;
use pmig_proto::HomeMode;
use pmig_relay::setup::Job;
use pmig_relay::spec::ChannelId;
use pmig_relay::spec::ChannelSpec;
use pmig_sys::gone::is_gone;
use pmig_sys::kernel::Kernel;
use pmig_sys::procfs::stat::Stat;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::process::facts;
use pmig_wire::process::GROUP_OUTSIDE;
use pmig_wire::process::SESSION_OUTSIDE;
use std::collections::HashMap;
use std::collections::HashSet;
use std::os::fd::AsFd;

/// Returns whether a tree may get a deputy. Its mounts and services must be known.
pub fn may_have_ties(tree: &Tree, mode: HomeMode) -> bool {
    mode != HomeMode::Never && isolation(tree).is_none()
}

/// Returns what keeps the processes from having ties.
fn isolation(tree: &Tree) -> Option<&'static str> {
    let host = HostNamespaces::own();
    let any = |has: &dyn Fn(&Image) -> bool| tree.processes.iter().any(has);
    let causes = [
        (tree.container.is_some(), "its container"),
        (!tree.services.is_empty(), "its service"),
        (
            any(&|image| image.namespaces.net.get() != host.net),
            "its network namespace",
        ),
        (
            any(&|image| image.namespaces.user.get() != host.user),
            "its user namespace",
        ),
        (any(&|image| image.pid() == 1), "its PID namespace"),
        (!tree.mounts.is_empty(), "its mount namespace"),
        (
            tree.labels.names.iter().any(|name| name != b"unconfined"),
            "its AppArmor profile",
        ),
    ];
    causes
        .into_iter()
        .find_map(|(applies, cause)| applies.then_some(cause))
}

/// Returns the refusal of a tree that [misleads its parent](misleads_parent), with the cause.
pub fn parent_waits(tree: &Tree, is_by_ssh: bool) -> Found {
    let cause = isolation(tree).unwrap_or(if is_by_ssh {
        "the ssh transport"
    } else {
        "a second waiting parent"
    });
    Found {
        message: format!(
            "the parent of the process would see it killed: {cause} rules out a deputy"
        ),
        ..Found::process(&PARENT_WAITS)
    }
}

/// Returns whether a parent would see a process killed that goes on elsewhere, because the tree has got no deputy. The parent
/// of a PID namespace's init is its container runtime, which should see the container end here.
pub fn misleads_parent(tree: &Tree) -> bool {
    tree.ties.image.is_none()
        && tree.services.is_empty()
        && roots(tree).any(|root| root.pid() != 1 && has_waiting_parent(root))
}

/// Returns whether IP sockets of a tree may be relayed. Which addresses a tun device brings along is not known yet when
/// ties are found.
pub fn may_relay_connections(tree: &Tree) -> bool {
    tree.files.iter().all(|of| of.kind() != FileKind::Tun)
}

/// Takes the ties out of a survey. Its migrating addresses must be known, if it [may relay](may_relay_connections) any.
pub fn lift_running(tree: &mut Tree, mode: HomeMode) -> Result<(), CaptureError> {
    // An orphan has no proxy, and most migrations need not look.
    let has_parent = roots(tree).any(|root| root.process.parent_pid.get() != 1);
    let pids: Vec<u32> = tree.processes.iter().map(Image::host_pid).collect();
    let mut finder = TieFinder {
        mode,
        proxy: has_parent
            .then(|| LocalProxy::of(&pids, false))
            .transpose()?
            .flatten(),
        connections: Connections::new(),
        listeners: Connections::new(),
    };
    if may_relay_connections(tree) {
        finder.find_connections(tree);
    }
    finder.lift(tree).map(drop)
}

/// What the source has to do for the ties once the processes run elsewhere.
#[derive(Debug)]
pub enum Duty {
    /// Turn a process into the deputy.
    Deputy(DeputyPlan),
    /// Kill this proxy, whose state has moved on.
    Proxy(u32),
}

/// Finds the ties of processes. For frozen ones it keeps their proxy paused, if they have one.
#[derive(Debug)]
pub struct TieFinder {
    mode: HomeMode,
    proxy: Option<LocalProxy>,
    connections: Connections,
    /// Those that move, and that a new deputy keeps too.
    listeners: Connections,
}

impl TieFinder {
    /// Begins with the frozen processes `pids`, before they are captured.
    pub fn frozen(pids: &[u32], mode: HomeMode) -> Result<Self, CaptureError> {
        Ok(Self {
            mode,
            proxy: LocalProxy::of(pids, true)?,
            connections: Connections::new(),
            listeners: Connections::new(),
        })
    }

    fn find_connections(&mut self, tree: &Tree) {
        self.connections = find::connections(tree);
        match &self.proxy {
            Some(proxy) => self.connections.extend(proxy.connections(tree)),
            None if !self.mode.is_drain() => self.listeners = listeners::find(tree),
            None => {}
        }
    }

    /// Decides from a `survey` of the frozen processes which IP sockets stay, and has the module leave them alone.
    pub fn leave_connections(
        &mut self,
        survey: &Tree,
        kernel: &mut dyn Kernel,
        session: u32,
    ) -> Result<(), CaptureError> {
        self.find_connections(survey);
        let uses = survey.uses();
        let kept = find::staying(survey, &self.listeners);
        for (of, _) in find::staying(survey, &self.connections).chain(kept) {
            let stay = |fd: std::os::fd::OwnedFd| {
                kernel
                    .stay(session, fd.as_fd())
                    .map_err(std::io::Error::other)
            };
            find::copy(&uses, of.id())
                .and_then(stay)
                .map_err(io("leave a socket on this host"))?;
        }
        Ok(())
    }

    /// Keeps the proxy paused even if this agent dies, because the migration is about to be committed.
    pub fn commit(&self) -> Result<(), CaptureError> {
        self.proxy.as_ref().map_or(Ok(()), LocalProxy::stay_paused)
    }

    /// Replaces the ties of a tree with its [`TiesImage`]. Those that cannot be relayed are left for admission to refuse.
    pub fn lift(&mut self, tree: &mut Tree) -> Result<Option<Duty>, CaptureError> {
        let failed = || io("describe the ties");
        let waiting: Vec<&Image> = roots(tree)
            .filter(|root| has_waiting_parent(root))
            .collect();
        let Some(root) = waiting.first().copied().or(tree.first()).map(Image::pid) else {
            return Ok(None);
        };
        let (has_parent, has_several) = (!waiting.is_empty(), waiting.len() > 1);
        syslog::capture::describe(tree);
        let masters = find::shared_masters(tree, !self.mode.is_drain());
        let mut ties = self.ties(tree, root).map_err(failed())?;
        ties.extend(masters);
        if let Some(proxy) = &self.proxy
            && let Some(mut image) = proxy.hand_over(tree, &ties)?
        {
            image.state.is_drained |= self.mode.is_drain();
            tree.ties.is_continued = !image.state.is_severed;
            replace(tree, image).map_err(failed())?;
            return Ok(Some(Duty::Proxy(proxy.pid())));
        }
        // The proxy is then a parent and a peer like any other.
        self.proxy = None;
        if matches!(self.mode, HomeMode::Drain | HomeMode::Temporary) {
            ties.retain(|tie| tie.endpoint.is_terminal());
        }
        // One deputy cannot answer to several parents.
        if has_several || (!has_parent && ties.is_empty()) {
            return Ok(None);
        }
        ties.extend(find::socket_ties(tree, &self.listeners));
        let (mut image, takes_foreground) = new_image(tree, root, ties).map_err(failed())?;
        image.has_parent = has_parent;
        image.state.is_drained = self.mode.is_drain();
        let plan = DeputyPlan::of(tree, &image, takes_foreground);
        listeners::keep_moving(tree, &mut image, &self.listeners);
        replace(tree, image).map_err(failed())?;
        Ok(Some(Duty::Deputy(plan)))
    }

    fn ties(&self, tree: &Tree, root: u32) -> std::io::Result<Vec<Tie>> {
        let uses = tree.uses();
        let root = tree.processes.iter().find(|image| image.pid() == root);
        let mut ties = find::terminals(tree, &uses, root.ok_or(std::io::ErrorKind::NotFound)?)?;
        ties.extend(find::pipes(tree, &uses)?);
        ties.extend(find::unix_sockets(tree, &uses)?);
        if !self.mode.is_drain() {
            ties.extend(find::logs(tree, &uses)?);
        }
        ties.extend(find::socket_ties(tree, &self.connections));
        Ok(ties)
    }
}

/// Returns the processes whose parent is not in the tree.
fn roots(tree: &Tree) -> impl Iterator<Item = &Image> {
    let pids: HashSet<u32> = tree.processes.iter().map(Image::pid).collect();
    let all = tree.processes.iter();
    all.filter(move |image| !pids.contains(&image.process.parent_pid.get()))
}

/// Returns whether the parent of a root may care how it ends. An init and a user's systemd only reap what they adopt.
fn has_waiting_parent(root: &Image) -> bool {
    let parent = || Stat::read(Stat::read(root.host_pid())?.ppid().unwrap_or(0));
    // A needless deputy does no harm, and a missing one does.
    let waits = || {
        parent().map_or_else(
            |error| !is_gone(&error),
            |stat| stat.comm() != Some(b"systemd"),
        )
    };
    root.process.parent_pid.get() != 1 && waits()
}

/// Returns the image for a first migration, and whether another process group of the tree has the terminal.
pub(super) fn new_image(
    tree: &mut Tree,
    root: u32,
    ties: Vec<Tie>,
) -> std::io::Result<(TiesImage, bool)> {
    renumber_groups(tree);
    let mut image = TiesImage::default();
    for (id, tie) in (1..).zip(ties) {
        image
            .files
            .extend(tie.files.iter().map(|file| relayed(*file, id)));
        let spec = ChannelSpec {
            id,
            endpoint: tie.endpoint,
            is_shared: tie.is_shared,
        };
        image.state.channels.push((spec, Default::default()));
    }
    let own = tree.processes.iter().find(|image| image.pid() == root);
    let own = own.ok_or(std::io::ErrorKind::NotFound)?;
    let group = own.process.group.get();
    image.job = Job {
        pid: root,
        group,
        foreground: group,
    };
    if image.channels().any(|spec| spec.endpoint.is_controlling()) {
        let wanted = Stat::read(own.host_pid())?.foreground();
        let has_it =
            |image: &&Image| Stat::read(image.host_pid()).is_ok_and(|stat| stat.group() == wanted);
        match [own].into_iter().chain(&tree.processes).find(has_it) {
            Some(found) => image.job.foreground = found.process.group.get(),
            None => image.state.is_background = true,
        }
    }
    let takes_foreground = image.job.foreground != group;
    Ok((image, takes_foreground))
}

pub(super) fn relayed(file: u32, channel: ChannelId) -> RelayedFile {
    RelayedFile {
        file,
        channel,
        options: Vec::new(),
    }
}

/// Makes the first member of each process group that is led from outside its leader. The group would otherwise be the
/// proxy's, which is orphaned, so that `SIGTSTP` would not stop it.
fn renumber_groups(tree: &mut Tree) {
    let mut leaders = HashMap::new();
    let alive = tree.processes.iter_mut().map(|image| &mut image.process);
    let alive = alive.map(|own| (own.pid, &mut own.group, &mut own.outside));
    let ended = tree
        .zombies
        .iter_mut()
        .map(|own| (own.pid, &mut own.group, &mut own.outside));
    for (pid, group, outside) in alive.chain(ended) {
        if *outside == SESSION_OUTSIDE | GROUP_OUTSIDE {
            *group = *leaders.entry(group.get()).or_insert(pid);
            *outside = SESSION_OUTSIDE;
        }
    }
}

/// Turns the open files `ids` into relayed ones.
pub(super) fn take_out(tree: &mut Tree, ids: &HashSet<u32>) {
    const KEPT: u32 =
        open::READ | open::WRITE | open::APPEND | open::NONBLOCK | open::ASYNC | open::OWNER;
    for of in tree.files.iter_mut().filter(|of| ids.contains(&of.id())) {
        of.file.kind.set(FileKind::Relayed as u16);
        of.file.flags.set(of.file.flags.get() & KEPT);
        of.file.outside.set(0);
        of.path.clear();
    }
    tree.unix_sockets.retain(|end| !ids.contains(&end.id()));
    tree.unix_messages
        .retain(|one| !ids.contains(&one.message.file.get()));
    drop_sockets(tree, |end| {
        ids.contains(&end.id()) || ids.contains(&end.socket.listener.get())
    });
}

/// Removes the state of the IP sockets that stay on this host.
pub(super) fn drop_sockets(tree: &mut Tree, stays: impl Fn(&InetSocketImage) -> bool) {
    let staying: HashSet<u32> = tree
        .inet_sockets
        .iter()
        .filter(|end| stays(end))
        .map(|end| end.id())
        .collect();
    tree.inet_sockets.retain(|end| !staying.contains(&end.id()));
    tree.socket_states
        .shutdowns
        .retain(|id, _| !staying.contains(id));
}

/// Removes what the tree says about the relayed files and the relayed controlling terminal, and adds `image`.
fn replace(tree: &mut Tree, mut image: TiesImage) -> std::io::Result<()> {
    image.files.sort_by_key(|one| one.file);
    let uses = tree.uses();
    for one in &mut image.files {
        if tree
            .file(one.file)
            .is_some_and(|of| of.kind() == FileKind::Socket)
        {
            let socket = find::copy(&uses, one.file)?;
            one.options = options::capture(socket.as_fd())?;
        }
    }
    let ids: HashSet<u32> = image.files.iter().map(|one| one.file).collect();
    take_out(tree, &ids);
    let root = tree
        .place_of(image.job.pid)
        .and_then(|index| tree.processes.get(index));
    let session = root.map_or(0, |root| root.process.session.get());
    if image.channels().any(|spec| spec.endpoint.is_controlling()) {
        image.leader = tree.place_of(session).map_or(0, |_| session);
        let members = tree.processes.iter_mut().map(|image| &mut image.process);
        for process in members.filter(|process| process.session.get() == session) {
            process.facts.set(process.facts.get() & !facts::TERMINAL);
        }
    }
    tree.ties.image = Some(image);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_parent_is_refused_for_one_cause() {
        let mut tree = Tree::from(Image::empty(7));
        tree.processes[0].namespaces = HostNamespaces::own().into();
        assert!(parent_waits(&tree, true)
            .message
            .contains(": the ssh transport rules"));
        tree.processes[0].namespaces.net.set(1);
        assert!(parent_waits(&tree, false)
            .message
            .contains(": its network namespace rules"));
    }
}
