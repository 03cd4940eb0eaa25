// SPDX-License-Identifier: GPL-2.0
//! Restores pty pairs with their indices, queued data and controlling sessions.

use crate::engine::fdstore::FdStore;
use crate::engine::fdstore::FileRestorer;
use libc::EXTPROC;
use libc::ICANON;
use libc::IEXTEN;
use libc::VEOF;
use libc::VEOL;
use libc::VLNEXT;
use linux_raw_sys::general;
use linux_raw_sys::ioctl::TCSETS2;
use linux_raw_sys::ioctl::TIOCEXCL;
use linux_raw_sys::ioctl::TIOCGPTN;
use linux_raw_sys::ioctl::TIOCGPTPEER;
use linux_raw_sys::ioctl::TIOCNOTTY;
use linux_raw_sys::ioctl::TIOCPKT;
use linux_raw_sys::ioctl::TIOCSCTTY;
use linux_raw_sys::ioctl::TIOCSPGRP;
use linux_raw_sys::ioctl::TIOCSPTLCK;
use linux_raw_sys::ioctl::TIOCSTI;
use linux_raw_sys::ioctl::TIOCSWINSZ;
use pmig_host::error::VesselError;
use pmig_image::file::OpenFile;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_image::tty::TerminalBytes;
use pmig_sys::sync::lock;
use pmig_vessels::clone::CloneParams;
use pmig_vessels::clone_flags::HELPER_CLONE_FLAGS;
use pmig_vessels::opener::access;
use pmig_vessels::opener::status_flags;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::record::Kind;
use pmig_wire::tty::pair;
use pmig_wire::tty::Terminal;
use pmig_wire::tty::Waiting;
use std::sync::Mutex;

/// `O_LARGEFILE` of include/uapi/asm-generic/fcntl.h; the C library says 0.
const O_LARGEFILE: i32 = general::O_LARGEFILE as i32;

/// The `VEOF` and `VLNEXT` characters used while input is injected.
const END: u8 = 4;
const QUOTE: u8 = 22;

/// Bytes that the line discipline buffers (n_tty_receive_buf_common(), drivers/tty/n_tty.c).
const ROOM: usize = 4095;
/// Bytes injected by one list.
const BATCH: usize = 2048;

/// Creates all pty pairs.
pub(crate) fn make(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    let mut terminals: Vec<&Terminal> = restorer.tree.terminals.iter().collect();
    terminals.sort_by_key(|one| one.index.get());
    let mut masters = Vec::new();
    // The kernel allocates the lowest free index, so unwanted lower ones are held until all ptys exist.
    // Another restore may need those.
    static ALLOCATING: Mutex<()> = Mutex::new(());
    let turn = (!terminals.is_empty()).then(|| lock(&ALLOCATING));
    let mut fillers = Vec::new();
    for one in &terminals {
        let of = master(restorer.tree, one)?;
        let number = loop {
            let (number, index) = open_master(restorer, of)?;
            match index.cmp(&one.index.get()) {
                std::cmp::Ordering::Less => fillers.push(number),
                std::cmp::Ordering::Equal => break number,
                std::cmp::Ordering::Greater => {
                    let index = one.index.get();
                    return Err(VesselError::TerminalTaken { index });
                }
            }
        };
        restorer.keep(of.id(), number);
        masters.push(number);
    }
    let mut list = List::new();
    for number in fillers {
        list.call("close a terminal", libc::SYS_close, args![number]);
    }
    restorer.restore_helper.run_long(list)?;
    drop(turn);
    for (one, number) in terminals.into_iter().zip(masters) {
        Pair {
            restorer,
            one,
            number,
        }
        .make()?;
    }
    Ok(())
}

fn master<'a>(tree: &'a Tree, one: &Terminal) -> Result<&'a OpenFile, VesselError> {
    let found = tree.master_of(one.pair.get());
    found.ok_or(VesselError::Incomplete(Kind::TerminalFile))
}

/// Opens a master. Returns its fd in the restore helper and its pty index.
fn open_master(restorer: &FileRestorer<'_>, of: &OpenFile) -> Result<(u32, u32), VesselError> {
    let mut list = List::new();
    let path = list.path(&of.path);
    let how = access(of) | status_flags(of) | libc::O_NOCTTY | libc::O_CLOEXEC;
    let arguments = args![libc::AT_FDCWD, path, how, 0];
    let opened = list.call("open a pseudo terminal", libc::SYS_openat, arguments);
    let room = list.room(8);
    let call = restorer.lift(&mut list, opened);
    list.call(
        "get the index of a pty",
        libc::SYS_ioctl,
        args![call, TIOCGPTN, room],
    );
    let answers = restorer.restore_helper.run(&list)?;
    let bytes = answers.bytes(room, 4).first_chunk::<4>();
    let index = bytes.map_or(u32::MAX, |bytes| u32::from_le_bytes(*bytes));
    Ok((answers.of(call) as u32, index))
}

/// A pty pair under construction.
struct Pair<'a> {
    restorer: &'a FileRestorer<'a>,
    one: &'a Terminal,
    /// The restore helper's fd of the master.
    number: u32,
}

impl Pair<'_> {
    fn make(&self) -> Result<(), VesselError> {
        let (tree, flags) = (self.restorer.tree, self.one.flags.get());
        let data: Vec<&TerminalBytes> = tree
            .terminal_data
            .iter()
            .filter(|one| one.data.pair == self.one.pair)
            .collect();
        self.set_lock(0)?;
        let slaves: Vec<&OpenFile> = tree.slaves_of(self.one.pair.get()).collect();
        let slave = match flags & pair::CLOSED != 0 || !slaves.is_empty() {
            true => Some(self.open_slave(libc::O_RDWR | libc::O_NONBLOCK)?),
            false => None,
        };
        self.feed(slave, &data)?;
        self.settings()?;
        for of in slaves {
            self.slave(of)?;
        }
        self.write(self.number, &data, Waiting::Unseen)?;
        let mut list = List::new();
        if let Some(slave) = slave {
            if flags & pair::EXCLUSIVE != 0 {
                list.call(
                    "set TIOCEXCL on a terminal",
                    libc::SYS_ioctl,
                    args![slave, TIOCEXCL],
                );
            }
            list.call("close a terminal", libc::SYS_close, args![slave]);
        }
        if flags & pair::PACKET != 0 {
            let on = list.words(&[1]);
            let arguments = args![self.number, TIOCPKT, on];
            list.call("set packet mode", libc::SYS_ioctl, arguments);
        }
        self.restorer.restore_helper.run(&list)?;
        if flags & pair::LOCKED != 0 {
            self.set_lock(1)?;
        }
        Ok(())
    }

    fn set_lock(&self, lock: u64) -> Result<(), VesselError> {
        let mut list = List::new();
        let word = list.words(&[lock]);
        let arguments = args![self.number, TIOCSPTLCK, word];
        list.call("lock or unlock a terminal", libc::SYS_ioctl, arguments);
        self.restorer.restore_helper.run(&list)?;
        Ok(())
    }

    /// Opens the slave with `TIOCGPTPEER`, regardless of its path.
    fn open_slave(&self, how: i32) -> Result<u32, VesselError> {
        let mut list = List::new();
        // Match the flags that `open` would store: unlike `open`, this ioctl does not strip `O_CLOEXEC`.
        let how = how | libc::O_NOCTTY | O_LARGEFILE;
        let arguments = args![self.number, TIOCGPTPEER, how];
        let opened = list.call("open a pty slave", libc::SYS_ioctl, arguments);
        let call = self.restorer.lift(&mut list, opened);
        Ok(self.restorer.restore_helper.run(&list)?.of(call) as u32)
    }

    /// Creates an open file of the slave.
    fn slave(&self, of: &OpenFile) -> Result<(), VesselError> {
        let how = access(of) | status_flags(of);
        if of.path != b"/dev/tty" {
            let number = self.open_slave(how)?;
            self.restorer.keep(of.id(), number);
            return Ok(());
        }
        // `/dev/tty` can only be opened with a controlling terminal. The restore helper is a session leader without
        // one, so it takes this one briefly. The resulting `SIGHUP` stays blocked.
        let helper = self.restorer.restore_helper;
        let params = CloneParams {
            shares: HELPER_CLONE_FLAGS,
            ..CloneParams::default()
        };
        // It must stay in the session of a recalled deputy, so a child does that.
        let is_recalled = self.restorer.tree.ties.place.is_some();
        let child = is_recalled.then(|| helper.spawn(params)).transpose()?;
        let mut list = List::new();
        if child.is_some() {
            list.call("create a session", libc::SYS_setsid, args![]);
        }
        let what = "take a controlling terminal";
        list.call(what, libc::SYS_ioctl, args![self.number, TIOCSCTTY, 0]);
        let path = list.path(&of.path);
        let how = how | libc::O_NOCTTY | libc::O_CLOEXEC;
        let arguments = args![libc::AT_FDCWD, path, how, 0];
        let opened = list.call("open /dev/tty", libc::SYS_openat, arguments);
        let what = "give up the controlling terminal";
        list.call(what, libc::SYS_ioctl, args![opened, TIOCNOTTY, 0]);
        let call = self.restorer.lift(&mut list, opened);
        let answers = child.as_ref().unwrap_or(helper).run(&list)?;
        self.restorer.keep(of.id(), answers.of(call) as u32);
        child.map_or(Ok(()), |child| {
            child.exit().and_then(|()| helper.reap(&child))
        })
    }

    /// Encodes `struct termios2` (include/uapi/asm-generic/termbits.h).
    fn termios(&self, words: [u32; 4], characters: &[u8; 19]) -> Vec<u8> {
        let mut bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
        bytes.push(self.one.discipline);
        bytes.extend_from_slice(characters);
        for speed in [self.one.input_speed, self.one.output_speed] {
            bytes.extend_from_slice(&speed.get().to_le_bytes());
        }
        bytes
    }

    fn set(&self, list: &mut List, words: [u32; 4], characters: &[u8; 19]) {
        let termios = list.data(&self.termios(words, characters));
        let arguments = args![self.number, TCSETS2, termios];
        list.call("set up a terminal", libc::SYS_ioctl, arguments);
    }

    /// Restores termios, window size, owner and mode.
    fn settings(&self) -> Result<(), VesselError> {
        let one = self.one;
        let mut list = List::new();
        let words = [one.input, one.output, one.control, one.local].map(|word| word.get());
        self.set(&mut list, words, &one.characters);
        let window = [one.rows, one.columns, one.width, one.height];
        let window: Vec<u8> = window
            .iter()
            .flat_map(|size| size.get().to_le_bytes())
            .collect();
        let window = list.data(&window);
        let arguments = args![self.number, TIOCSWINSZ, window];
        list.call("set the window size", libc::SYS_ioctl, arguments);
        let path = list.path(format!("/dev/pts/{}", one.index.get()).as_bytes());
        let arguments = args![path, one.uid.get(), one.gid.get()];
        list.call("set the owner of a terminal", libc::SYS_chown, arguments);
        let arguments = args![path, one.mode.get()];
        list.call("set permissions of a terminal", libc::SYS_chmod, arguments);
        self.restorer.restore_helper.run(&list)?;
        Ok(())
    }

    /// Injects the queued data without processing or echoing it again.
    fn feed(&self, slave: Option<u32>, data: &[&TerminalBytes]) -> Result<(), VesselError> {
        if data.is_empty() {
            return Ok(());
        }
        let local = self.one.local.get();
        // Keep the canonical mode: changing these flags later would merge all lines into one.
        let has_lines = local & (ICANON | EXTPROC) == ICANON;
        let kept = local & (ICANON | EXTPROC);
        let words = [
            0,
            0,
            self.one.control.get(),
            kept | if has_lines { IEXTEN } else { 0 },
        ];
        let mut characters = [0; 19];
        if has_lines {
            characters[VEOF] = END;
            characters[VLNEXT] = QUOTE;
        }
        let mut list = List::new();
        self.set(&mut list, words, &characters);
        let mut output = Vec::new();
        for one in data {
            let bytes = one.bytes.as_slice();
            let kind = Waiting::from_wire(one.data.kind.get());
            match (kind, slave) {
                (Some(Waiting::Output), _) => output.extend_from_slice(bytes),
                (Some(Waiting::Unseen), Some(_)) => {}
                (Some(Waiting::Rest), Some(slave)) if !has_lines => {
                    self.push(&mut list, slave, bytes)?;
                }
                (Some(Waiting::Rest), Some(slave)) => {
                    self.push(&mut list, slave, &quoted(bytes))?;
                }
                (Some(Waiting::End), Some(slave)) => {
                    let mut line = quoted(bytes);
                    line.push(END);
                    self.push(&mut list, slave, &line)?;
                }
                (Some(Waiting::Line), Some(slave)) => {
                    let (last, line) = bytes
                        .split_last()
                        .ok_or(VesselError::Incomplete(Kind::TerminalData))?;
                    self.push(&mut list, slave, &quoted(line))?;
                    if *last != b'\n' {
                        // The line ends with a current or former `VEOL` character.
                        let mut others = [0; 19];
                        others[VEOL] = *last;
                        self.set(&mut list, words, &others);
                        self.push(&mut list, slave, &[*last])?;
                        self.set(&mut list, words, &characters);
                    } else {
                        self.push(&mut list, slave, b"\n")?;
                    }
                }
                (None, _) | (_, None) => {
                    let object = "input of a terminal that was never opened".to_owned();
                    return Err(VesselError::Unsupported { object });
                }
            }
        }
        let (first, more) = output
            .split_at_checked(ROOM)
            .unwrap_or((output.as_slice(), &[]));
        self.push(&mut list, self.number, first)?;
        if !more.is_empty() {
            let slave = slave.ok_or(VesselError::Incomplete(Kind::TerminalFile))?;
            let place = list.data(more);
            let (what, count) = ("fill a terminal", more.len());
            list.expect(
                what,
                libc::SYS_write,
                args![slave, place, count],
                count as u64,
            );
        }
        self.restorer.restore_helper.run(&list)?;
        Ok(())
    }

    /// Injects bytes into the input queue of `end` with `TIOCSTI`, which is synchronous.
    fn push(&self, list: &mut List, end: u32, bytes: &[u8]) -> Result<(), VesselError> {
        for part in bytes.chunks(BATCH) {
            if list.len() > BATCH {
                self.restorer.restore_helper.run(&std::mem::take(list))?;
            }
            for byte in part {
                let place = list.data(&[*byte]);
                let arguments = args![end, TIOCSTI, place];
                list.call("fill a terminal", libc::SYS_ioctl, arguments);
            }
        }
        Ok(())
    }

    /// Writes the queued data of kind `of` to the fd `number`, unchanged.
    fn write(&self, number: u32, data: &[&TerminalBytes], of: Waiting) -> Result<(), VesselError> {
        let mut list = List::new();
        for one in data.iter().filter(|one| one.data.kind.get() == of as u32) {
            let (place, count) = (list.data(&one.bytes), one.bytes.len());
            let arguments = args![number, place, count];
            list.expect("fill a terminal", libc::SYS_write, arguments, count as u64);
        }
        self.restorer.restore_helper.run(&list)?;
        Ok(())
    }
}

/// Escapes the bytes of a line that are special during injection.
fn quoted(bytes: &[u8]) -> Vec<u8> {
    let mut line = Vec::with_capacity(bytes.len());
    for byte in bytes {
        if [b'\n', END, QUOTE].contains(byte) {
            line.push(QUOTE);
        }
        line.push(*byte);
    }
    line
}

/// Gives a new session leader its controlling terminal, which its children then inherit.
pub(crate) fn control(
    leader: &Vessel,
    tree: &Tree,
    image: &Image,
    store: &FdStore,
) -> Result<(), VesselError> {
    let Some(one) = tree.terminal_of_session(image.pid()) else {
        return Ok(());
    };
    let number = store.fd_of(master(tree, one)?.id())?;
    let what = "take the controlling terminal";
    leader.call(what, libc::SYS_ioctl, args![number, TIOCSCTTY, 0])?;
    Ok(())
}

/// Sets the foreground process group if the process leads its session, or drops a controlling terminal that it had
/// given up. All processes must exist.
pub(crate) fn settle(
    vessel: &Vessel,
    tree: &Tree,
    image: &Image,
    store: &FdStore,
) -> Result<(), VesselError> {
    let Some(one) = tree.terminal_of_session(image.process.session.get()) else {
        return Ok(());
    };
    if image.pid() == one.session.get() {
        let number = store.fd_of(master(tree, one)?.id())?;
        let mut list = List::new();
        let group = vessel.name_of(tree, one.foreground.get())?;
        let group = list.data(&group.to_le_bytes());
        let what = "set the foreground process group";
        list.call(what, libc::SYS_ioctl, args![number, TIOCSPGRP, group]);
        vessel.run(&list)?;
        return Ok(());
    }
    let has = |own: &pmig_wire::tty::ControllingTerminal| own.pid.get() == image.pid();
    if tree.controlling_terminals.iter().any(has) {
        return Ok(());
    }
    let mut list = List::new();
    let path = list.path(b"/dev/tty");
    let how = libc::O_RDWR | libc::O_NOCTTY | libc::O_NONBLOCK | libc::O_CLOEXEC;
    let arguments = args![libc::AT_FDCWD, path, how, 0];
    let opened = list.call("open /dev/tty", libc::SYS_openat, arguments);
    let what = "give up the controlling terminal";
    list.call(what, libc::SYS_ioctl, args![opened, TIOCNOTTY, 0]);
    list.call("close /dev/tty", libc::SYS_close, args![opened]);
    vessel.run(&list)?;
    Ok(())
}
