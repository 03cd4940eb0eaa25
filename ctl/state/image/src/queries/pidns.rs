// SPDX-License-Identifier: GPL-2.0
//! The IDs that processes have in nested PID namespaces.

use crate::tree::Tree;
use pmig_wire::process::InnerNumber;
use std::collections::HashMap;

impl Tree {
    /// Returns the PIDs of `number` in the nested PID namespaces, outermost first.
    pub fn inner_numbers(&self, number: u32) -> &[InnerNumber] {
        self.inner_numbers.get(&number).map_or(&[], Vec::as_slice)
    }

    /// Translates `number` into the PID namespace of a task whose nested PIDs are `viewer`. Returns `None` if it is not
    /// visible there.
    pub fn number_for(&self, viewer: &[InnerNumber], number: u32) -> Option<u32> {
        let Some(own) = viewer.last().filter(|_| number != 0) else {
            return Some(number);
        };
        let mut all = self.inner_numbers(number).iter();
        let seen = all.find(|one| one.namespace == own.namespace);
        seen.map(|one| one.number.get())
    }

    /// Returns the PID of the init of a nested PID namespace.
    pub fn init_of(&self, namespace: u32) -> Option<u32> {
        self.inits().get(&namespace).copied()
    }

    /// Returns the PID of the init of each nested PID namespace, by namespace.
    pub fn inits(&self) -> HashMap<u32, u32> {
        let all = self.inner_numbers.iter();
        let inmost = all.filter_map(|(number, inner)| Some((*number, inner.last()?)));
        let inits = inmost.filter(|(_, one)| one.number.get() == 1);
        inits
            .map(|(number, one)| (one.namespace.get(), number))
            .collect()
    }

    /// Returns whether process `pid` is the init of its PID namespace.
    pub fn is_init(&self, pid: u32) -> bool {
        let inmost = self.inner_numbers(pid).last();
        inmost.map_or(pid, |one| one.number.get()) == 1
    }
}
