// SPDX-License-Identifier: GPL-2.0
//! What a running relay exchanges with its agent and with its other end. The requests of homefs are tested in that crate.

use super::file;
use crate::golden;
use crate::v0_3::relay::*;
use pmig_image::homefs::NetworkMount;
use pmig_image::homefs::View;
use pmig_relay::files::*;
use pmig_relay::frame::Notice;
use pmig_relay::mailbox::Order;
use pmig_relay::message::Event;
use pmig_relay::message::Message;
use pmig_relay::program;
use pmig_relay::setup::Setup;

fn stand_in() -> StandIn {
    StandIn {
        pid: 101,
        host_pid: 102,
        name: b"job".into(),
        arguments: b"job\0-v\0".into(),
        group: Some(103),
        uids: [104, 105, 106],
        gid: 107,
    }
}

fn suspended() -> Suspended {
    Suspended {
        user: user(),
        state: vec![1, 2, 3],
    }
}

#[test]
fn setups_keep_their_bytes() {
    let client = ClientSetup {
        user: user(),
        roots: vec![1001],
        twins: Vec::new(),
        image: vec![1, 2, 3],
    };
    let view = ViewSetup {
        mount_points: vec![MountPoint {
            path: "/usr".into(),
            is_directory: false,
        }],
        is_confined: true,
        device: 1002,
    };
    let mut mail = Mail::default();
    mail.add("own-terminal", Setup::DeputyOfOwnTerminal(deputy_setup()));
    mail.add("session", Setup::Session { uid: 1003 });
    mail.add("view", Setup::Files(FilesSetup::View(client, view)));
    mail.add("view-server", Setup::Files(FilesSetup::ViewServer(user())));
    mail.add("resumed", Setup::Files(FilesSetup::Resumed(suspended())));
    mail.add("stand-in", Setup::Files(FilesSetup::StandIn(stand_in())));
    golden::assert_lines(&file("relay/setups.txt"), &mail.0);
}

#[test]
fn orders_and_their_answers_keep_their_bytes() {
    let grant = Grant {
        directory: (1001, 1002),
        name: b"name".into(),
        access: Some(libc::O_RDWR),
        is_passage: true,
    };
    let mut mail = Mail::default();
    mail.add("grant", Order::Grant(vec![grant]));
    mail.add("intercept", Order::Intercept);
    mail.add("suspend", Order::Suspend);
    mail.add("suspend/state", Ok::<_, String>(suspended()));
    mail.add("stand-ins", Order::StandIns(vec![stand_in()]));
    mail.add("members", Order::Members(vec![1003, 1004]));
    mail.add("yield-pids", Order::YieldPids);
    mail.add("drop-locks", Order::DropLocks);
    mail.add("direct", Order::Direct(1005));
    mail.add("frozen", Order::Frozen);
    golden::assert_lines(&file("relay/orders.txt"), &mail.0);
}

#[test]
fn messages_and_images_keep_their_bytes() {
    let view = View {
        network: vec![NetworkMount {
            point: b"/home".into(),
            kind: "nfs4".into(),
            source: b"server:/".into(),
            root: b"/homes".into(),
        }],
        pids: vec![1001],
        is_temporary: true,
        is_confined: false,
        serves_shm: false,
    };
    let buffer = Message::Channel(1002, Event::PassedSendBuffer(1003));
    let lines = [
        encoded("failed", Notice::Failed("cause".into())),
        encoded("send-buffer", buffer),
        encoded("view", view),
    ];
    golden::assert_lines(&file("relay/messages.txt"), &lines);
}

/// By these an agent recognizes the processes, mounts and seccomp filters of an earlier one.
#[test]
fn constants_keep_their_values() {
    let lines = [
        format!("SESSION {:?}", program::SESSION),
        format!("FUSE_SUBTYPE {}", program::FUSE_SUBTYPE),
        format!("OVERLAY_SOURCE {}", pmig_relay::view::OVERLAY_SOURCE),
        format!("VIEW_MARK {:#x}", pmig_wire::seccomp::VIEW_MARK),
    ];
    golden::assert_lines(&file("relay/constants.txt"), &lines);
}
