// SPDX-License-Identifier: GPL-2.0
//! Runs the parts of pmig that need no module, for `scripts/bench --native`. It takes the place of the agents, and needs
//! `pmig-relay` beside it.

mod checkpoint;
mod files;
mod link;
mod relay;

use anyhow::bail;
use anyhow::Result;
use link::Hosts;
use pmig_checkpoint::encryption;
use std::io;

const USAGE: &str = "usage: pmig-native relay NETNS ADDRESS LISTEN COMMAND | mount NETNS ADDRESS HOME AWAY | write | read FILE | encrypt RECIPIENT";

fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["relay", netns, address, listen, command] => {
            relay::serve(&Hosts::new(netns, address)?, listen, command)
        }
        ["mount", netns, address, home, away] => {
            files::mount(&Hosts::new(netns, address)?, home, away)
        }
        ["write"] => checkpoint::write(),
        ["read", file] => checkpoint::read(file),
        ["encrypt", recipient] => Ok(encryption::encrypt(
            &mut io::stdin(),
            checkpoint::output()?,
            &[recipient.to_owned()],
        )?),
        _ => bail!(USAGE),
    }
}
