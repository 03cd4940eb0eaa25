// SPDX-License-Identifier: GPL-2.0

//! Real programs on [stock servers](qemu_tests::stock), started as people start them.

use qemu_tests::scenario::play;
use qemu_tests::Case;
use qemu_tests::Cluster;

mod census;
mod containers;
mod data;
mod drain;
mod files;
mod jobs;
mod lifecycle;
mod maintenance;
mod memory;
mod nested;
mod programs;
mod reboot;
mod recall;
mod resets;
mod rings;
mod risks;
mod services;
mod sites;
mod state;
mod surroundings;
mod tutorial;
mod twin;
mod units;
mod upgrade;
mod visitors;
mod volumes;

/// A case that plays a script. The next one gets the same servers, so it removes what root has created, or it `spoils()`.
fn scenario(name: &str, script: &str) -> Case {
    let script = script.to_owned();
    let body = move |cluster: &Cluster| play(cluster, &cluster.stock_servers()?, &script).map(drop);
    Case::new(name, body).stock().timeout(600)
}

pub(crate) fn cases() -> Vec<Case> {
    let subjects = [
        jobs::cases(),
        files::cases(),
        programs::cases(),
        visitors::cases(),
        memory::cases(),
        rings::cases(),
        risks::cases(),
        services::cases(),
        lifecycle::cases(),
        units::cases(),
        data::cases(),
        census::cases(),
        maintenance::cases(),
        reboot::cases(),
        recall::cases(),
        drain::cases(),
        resets::cases(),
        volumes::cases(),
        containers::cases(),
        nested::cases(),
        sites::cases(),
        state::cases(),
        surroundings::cases(),
        tutorial::cases(),
        twin::cases(),
        upgrade::cases(),
    ];
    subjects.into_iter().flatten().collect()
}
