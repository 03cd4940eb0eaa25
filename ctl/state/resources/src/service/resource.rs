// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for systemd services.

use crate::engine::obstacles::withdraw;
use crate::engine::prelude::*;
use crate::service;
use pmig_core::obstacle::source;
use pmig_core::obstacle::unit::SERVICE_BUSY;

pub(crate) struct ServiceResource;

impl Resource for ServiceResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Service],
            decode: |tree, _, record| service::codec::take(tree, record),
            encode: service::codec::encode,
            validate: service::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        found.extend(tree.services.iter().map(|one| one.name.clone()));
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CheckHost(service::published_pid::check),
            AdmitPlan(|tree, _, found| {
                for one in &tree.services {
                    withdraw(found, &[&source::CGROUP_CHANGES, &source::PARENT_CHANGES]);
                    let what = match one.is_parted {
                        // That is the cause.
                        true if found.iter().any(|other| other.obstacle == &SERVICE_BUSY) => {
                            continue
                        }
                        true => &source::SERVICE_PARTED,
                        false => &source::SERVICE_MOVES,
                    };
                    found.push(Found::new(what, &one.name));
                }
            }),
        ]
    }
}
