// SPDX-License-Identifier: GPL-2.0
//! Tests the ptys of real vessels.

use crate::restorer::testing::*;
use pmig_fixtures::*;
use pmig_image::tree::Tree;
use pmig_image::tty::TerminalBytes;
use pmig_resources::codec::tree::TreeCodec;
use pmig_vessels::spawn_options::PidNamespaceMode;
use pmig_vessels::spawn_options::SpawnOptions;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::tty::ControllingTerminal;
use pmig_wire::tty::Terminal;
use pmig_wire::tty::TerminalData;
use pmig_wire::tty::TerminalFile;
use pmig_wire::tty::Waiting;
use pmig_wire::tty::TERMINAL_MASTER;
use std::fs;
use std::io::ErrorKind;
use std::io::Read;
use std::io::Write;
use std::path::Path;
use std::time::Duration;
use zerocopy::FromZeros;

// include/uapi/asm-generic/termbits.h
const ICANON: u32 = 0x2;
const CS8_CREAD_38400: u32 = 0o60 | 0o200 | 0o17;

/// Returns a session leader with a pty: master at fd 3, slave at 4, /dev/tty at 5.
fn tree(pid: u32, index: u32) -> Tree {
    let mut tree = image(pid);
    let both = open::READ | open::WRITE | open::NONBLOCK;
    let slave = format!("/dev/pts/{index}");
    for (fd, path) in [(3, "/dev/ptmx"), (4, slave.as_str()), (5, "/dev/tty")] {
        let file = add_file(&mut tree, FileKind::Terminal, Path::new(path), both);
        add_descriptor(&mut tree.processes[0], fd, file, 0);
        tree.terminal_files.push(TerminalFile {
            file: file.into(),
            pair: 1.into(),
            flags: if fd == 3 { TERMINAL_MASTER } else { 0 }.into(),
        });
    }
    let mut terminal = Terminal::new_zeroed();
    terminal.pair.set(1);
    terminal.index.set(index);
    terminal.session.set(pid);
    terminal.foreground.set(pid);
    terminal.mode.set(0o600);
    terminal.local.set(ICANON);
    terminal.control.set(CS8_CREAD_38400);
    terminal.characters[11] = b';';
    terminal.rows.set(31);
    terminal.columns.set(77);
    tree.terminals.push(terminal);
    tree.controlling_terminals.push(ControllingTerminal {
        pid: pid.into(),
        pair: 1.into(),
    });
    for (kind, bytes) in [
        (Waiting::Output, &b"shown"[..]),
        (Waiting::Line, b"one\n"),
        (Waiting::Line, b"a;"),
        (Waiting::End, b"t\x04w\n\x16o"),
        (Waiting::End, b""),
        (Waiting::Rest, b"thr"),
    ] {
        tree.terminal_data.push(TerminalBytes {
            data: TerminalData {
                pair: 1.into(),
                kind: (kind as u32).into(),
            },
            bytes: bytes.to_vec(),
        });
    }
    tree
}

fn read(mut file: &fs::File) -> Option<Vec<u8>> {
    let mut bytes = [0; 64];
    match file.read(&mut bytes) {
        Ok(count) => Some(bytes[..count].to_vec()),
        Err(error) if error.kind() == ErrorKind::WouldBlock => None,
        Err(error) => panic!("{error}"),
    }
}

fn check(place: PidNamespaceMode) {
    let index = (40..)
        .find(|index| !Path::new(&format!("/dev/pts/{index}")).exists())
        .expect("free");
    let tree = tree(free_pid(1), index);
    let again = Tree::from_records(&tree.to_records()).expect("valid");
    assert_eq!(again.terminal_data, tree.terminal_data);
    assert_eq!(again.terminals, tree.terminals);
    let options = SpawnOptions {
        place,
        ..SpawnOptions::default()
    };
    let vessel = built(&tree, &options);
    let (pid, own) = (vessel.pid(), tree.pid());
    let name = |fd: u32| fs::read_link(format!("/proc/{pid}/fd/{fd}")).expect("there");
    assert_eq!(name(3), Path::new("/dev/ptmx"));
    assert_eq!(name(4), Path::new(&format!("/dev/pts/{index}")));
    assert_eq!(name(5), Path::new("/dev/tty"));
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("stat");
    let words: Vec<&str> = stat.split(' ').collect();
    assert_eq!(words[6], (136 << 8 | index).to_string(), "{stat}");
    if place == PidNamespaceMode::Host {
        assert_eq!(words[7], own.to_string(), "{stat}");
    }
    let (mut master, slave) = (vessel.copy(3), vessel.copy(4));
    assert_eq!(read(&master).expect("output"), b"shown");
    assert_eq!(read(&master), None);
    assert_eq!(read(&slave).expect("a line"), b"one\n");
    assert_eq!(read(&slave).expect("a line"), b"a;");
    assert_eq!(read(&slave).expect("a line"), b"t\x04w\n\x16o");
    assert_eq!(read(&slave).expect("end of file"), b"");
    assert_eq!(read(&slave), None);
    master.write_all(b"ee\n").expect("write");
    std::thread::sleep(Duration::from_millis(50));
    assert_eq!(read(&slave).expect("a line"), b"three\n");
    vessel.kill();
}

#[test]
#[ignore = "needs root"]
fn ptys_are_restored_with_their_queued_data() {
    require_root();
    check(PidNamespaceMode::Host);
}

#[test]
#[ignore = "needs root"]
fn ptys_in_a_namespace_keep_their_indices() {
    require_root();
    check(PidNamespaceMode::Namespace);
}

#[test]
fn terminals_of_others_are_refused() {
    let good = tree(5, 40);
    let bad = |change: &dyn Fn(&mut Tree)| {
        let mut tree = good.clone();
        change(&mut tree);
        Tree::from_records(&tree.to_records()).is_err()
    };
    assert!(!bad(&|_| {}));
    assert!(bad(&|tree| tree.files[0].path = b"/etc/passwd".to_vec()));
    assert!(bad(&|tree| tree.files[1].path = b"/dev/pts/41".to_vec()));
    assert!(bad(&|tree| tree.terminal_files[0].flags.set(0)));
    assert!(bad(&|tree| tree.terminal_files[1].flags.set(1)));
    assert!(bad(&|tree| tree.terminal_files[1].pair.set(2)));
    assert!(bad(&|tree| tree.terminals[0].index.set(1 << 20)));
    assert!(bad(&|tree| tree.terminals[0].flags.set(1 << 20)));
    assert!(bad(&|tree| tree.terminals.push(tree.terminals[0])));
    assert!(bad(&|tree| tree.terminal_data[0].data.kind.set(9)));
    assert!(bad(&|tree| tree.terminal_data[0].bytes.clear()));
    assert!(bad(&|tree| tree.controlling_terminals[0].pid.set(9)));
    assert!(bad(&|tree| tree.terminals[0].session.set(9)));
    assert!(bad(&|tree| {
        let long = tree.terminal_data[0].clone();
        tree.terminal_data.extend(vec![long; 20_000]);
    }));
}
