// SPDX-License-Identifier: GPL-2.0

//! The tutorial, on servers without pmig. The page with the output of the run is saved among the logs, ready to replace it.

use std::fs;

use anyhow::Result;
use qemu_tests::scenario::play;
use qemu_tests::stock;
use qemu_tests::Case;
use qemu_tests::Cluster;

const PAGE: &str = include_str!("../../../docs/tutorial.md");

pub(super) fn cases() -> Vec<Case> {
    let name = "tutorial_works_as_printed: from two fresh hosts to a moved job";
    let case = Case::new(name, follow).stock().fresh();
    vec![case.spoils().timeout(900)]
}

fn follow(cluster: &Cluster) -> Result<()> {
    let installer = stock::install_script();
    for guest in cluster.guests() {
        guest.run_ok("! command -v pmigctl")?;
        guest.put("/root/install-pmig", installer.as_bytes(), 0o644)?;
    }
    let first = cluster.guest(0);
    first.put("/root/tutorial.md", PAGE.as_bytes(), 0o644)?;
    let servers = cluster.bare_servers();
    let played = play(cluster, &servers, "stock_tutorial.py tutorial");
    let saved = first.get("/root/transcript.md").and_then(|transcript| {
        let path = cluster.logs().join("tutorial.md");
        println!("          transcript: {}", path.display());
        Ok(fs::write(path, transcript)?)
    });
    played.and(saved)
}
