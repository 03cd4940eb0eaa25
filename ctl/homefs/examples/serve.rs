// SPDX-License-Identifier: GPL-2.0
//! Runs a shell command in a served directory on this host, for outside test suites and benchmarks. `$H` is that directory
//! at home. It needs root.
//!
//! ```text
//! serve SERVER CLIENT UID COMMAND     the first two are builds of pmig-relay
//! ```

#[expect(dead_code, reason = "the protocol needs a part")]
#[path = "../src/credentials.rs"]
mod credentials;
#[path = "../tests/served/lessor.rs"]
mod lessor;
#[expect(dead_code, reason = "the tests use the rest")]
#[path = "../tests/served/link.rs"]
mod link;
#[expect(dead_code, reason = "the link needs a part")]
#[path = "../src/protocol.rs"]
mod protocol;
#[expect(dead_code, reason = "the tests use the rest")]
#[path = "../tests/served/rig.rs"]
mod rig;

use std::process::ExitCode;

fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [server, client, uid, command] = &arguments[..] else {
        return Err("usage: serve SERVER CLIENT UID COMMAND".into());
    };
    let rig = rig::Rig::start(rig::Setup {
        programs: [server.as_ref(), client.as_ref()],
        uid: uid.parse()?,
        rights: None,
        mount: None,
        link: link::Link::default(),
        view: None,
        is_confined: false,
        etc: None,
        pids: Vec::new(),
        twin: None,
    });
    let status = rig.shell(&rig.away, command).status()?;
    Ok(u8::from(!status.success()).into())
}
