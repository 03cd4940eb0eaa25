// SPDX-License-Identifier: GPL-2.0
//! Image records of the AppArmor labels of threads, open files and sockets.

use pmig_wire::apparmor::FileLabel;
use pmig_wire::apparmor::Profile;

/// The AppArmor labels of a tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Labels {
    /// Label names, indexed by label ID minus 1.
    pub names: Vec<Vec<u8>>,
    /// The labels of open files.
    pub files: Vec<FileLabel>,
    /// The profiles that the labels name, as loaded on the source.
    pub profiles: Vec<ProfileImage>,
}

/// An AppArmor profile on the source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProfileImage {
    /// Its mode and policy hash.
    pub profile: Profile,
    /// Its name.
    pub name: Vec<u8>,
    /// Earlier checkpoints lack it.
    pub compilation: Option<Compilation>,
}

/// What a profile was compiled for and from, as digests. In a record it follows the name and a NUL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Compilation {
    /// The build of the kernel.
    pub kernel: [u8; 32],
    /// The source text; zeros if no file has it, as for the profiles that container engines generate.
    pub text: [u8; 32],
}
