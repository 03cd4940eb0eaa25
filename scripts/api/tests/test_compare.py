# SPDX-License-Identifier: GPL-2.0
"""Runs the API check on a workspace in which `outer` re-exports items of `inner`."""

import subprocess
import tempfile
import unittest
from pathlib import Path

from compare import check, lines
from listing import Listing, document

INNER = """
pub mod old {
    #[derive(Clone)] pub struct Literal { pub a: u8 }
    pub struct Sealed { pub b: u8 }
    pub struct Opaque { pub c: u8, secret: u8 }
    pub enum Closed { A }
    #[non_exhaustive] pub enum Open { B }
    pub trait Host { fn first(&self); fn second(&self) {} }
    impl Opaque { pub fn merge(&self, with: Literal) -> Option<Self> { None } }
    #[doc(hidden)] pub fn hidden() {}
}
pub struct Internal;
"""
OUTER = "pub use inner::old::{hidden, Closed, Host, Literal, Opaque, Open, Sealed};"


class CheckTest(unittest.TestCase):
    def setUp(self):
        self.top = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.top / "Cargo.toml").write_text('[workspace]\nresolver = "2"\nmembers = ["inner", "outer"]')
        for name, needs in (("inner", ""), ("outer", 'inner.path = "../inner"')):
            (self.top / name / "src").mkdir(parents=True)
            (self.top / name / "Cargo.toml").write_text(f'[package]\nname = "{name}"\nedition = "2021"\n[dependencies]\n{needs}')
        self.edit({})
        subprocess.run(["cargo", "--quiet", "generate-lockfile", "--offline"], cwd=self.top, check=True)
        (self.top / "released.txt").write_text(lines(Listing(document(self.top, self.top / "target"), ["outer"], set()).facts()))
        (self.top / "accepted.txt").touch()
        (self.top / "breaks.txt").touch()

    def edit(self, changes):
        for name, source in (("inner", INNER), ("outer", OUTER)):
            for old, new in changes.items():
                source = source.replace(old, new)
            (self.top / name / "src/lib.rs").write_text("#![no_std]\n#![allow(unused)]\n" + source)

    def complaints(self, accept=False):
        return check(self.top, ["outer"], self.top, accept).splitlines()

    def test_internal_changes_pass(self):
        self.edit({
            "pub mod old": "pub use private::*; mod private",
            "inner::old": "inner",
            "Literal": "Renamed",
            "Renamed, ": "Renamed as Literal, ",
            "Closed, ": "",
            "Sealed};": "Sealed}; pub enum Closed { A }",
            "with:": "other:",
            "Option<Self>": "Option<Opaque>",
            "secret: u8": "secret: u64",
            "first(&self);": "first(&self) {}",
            "pub struct Internal;": "pub trait Internal {} impl Internal for Opaque {}",
        })
        self.assertEqual(self.complaints(), [])

    def test_breaks_fail_and_cannot_be_accepted(self):
        self.edit({
            "#[derive(Clone)]": "",
            "pub a: u8": "pub a: u8, pub more: u8",
            "pub b: u8": "pub b: u8, private: u8",
            "secret: u8": "secret: *const u8",
            "{ A }": "{ A, More }",
            "second(&self) {}": "second(&self); fn third(&self);",
            "with: Literal": "with: &Literal",
            "hidden, ": "",
        })
        (self.top / "accepted.txt").write_text("outer::Literal::more | field u8\n")
        breaks = [
            "- outer::Literal | impl Clone",
            "- outer::Opaque | impl Send | impl Sync",
            "- outer::Opaque::merge | method(&Self, outer::Literal) -> Option<Self>",
            "- outer::Sealed | exhaustive | struct {}",
            "- outer::hidden | fn()",
            "+ outer::Closed::More | exhaustive | variant",
            "+ outer::Host::second | required",
            "+ outer::Host::third | method(&Self) | required",
            "+ outer::Literal::more | field u8",
            "+ outer::Opaque::merge | method(&Self, &outer::Literal) -> Option<Self>",
            "+ outer::Sealed | struct",
        ]
        self.assertEqual(self.complaints(accept=True), ["Breaks:", *breaks])
        (self.top / "breaks.txt").write_text("\n".join(breaks))
        self.assertEqual(self.complaints(), [])

    def test_additions_fail_until_accepted_and_are_then_protected(self):
        self.edit({
            "pub c: u8": "pub c: u8, pub more: u8",
            "{ B }": "{ B, More }",
            "fn second": "fn third(&self) {} fn second",
            "Literal, ": "Literal, Literal as A, ",
        })
        added = [
            "outer::A | = outer::Literal",
            "outer::Host::third | method(&Self)",
            "outer::Opaque::more | field u8",
            "outer::Open::More | exhaustive | variant",
        ]
        self.assertEqual(self.complaints()[1:], [f"+ {line}" for line in added])
        self.assertEqual(self.complaints(accept=True), [])
        self.assertEqual(self.complaints(), [])
        self.edit({})
        self.assertEqual(self.complaints(), ["Breaks:", *(f"- {line}" for line in added)])
