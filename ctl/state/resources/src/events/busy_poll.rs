// SPDX-License-Identifier: GPL-2.0
//! Captures the busy poll parameters of epoll instances (`EPIOCGPARAMS`).

use pmig_files::held;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_wire::event::EpollPolling;
use pmig_wire::file::FileKind;
use std::cell::LazyCell;
use std::os::fd::AsFd;

/// Records the parameters of each epoll instance that has any set.
pub(crate) fn describe(tree: &mut Tree, capture_mode: CaptureMode) -> Result<(), CaptureError> {
    let uses = LazyCell::new(|| tree.uses());
    let mut all = Vec::new();
    let is_set = |kind: FileKind| kind == FileKind::Epoll;
    for of in tree.files.iter().filter(|of| is_set(of.kind())) {
        let Some(holder) = uses.descriptors(of.id()).first() else {
            continue;
        };
        match inspect(of, holder.name(), capture_mode) {
            Ok(None) => {}
            Ok(Some(mut one)) => {
                one.file.set(of.id());
                all.push(one);
            }
            // A running process may have closed the fd.
            Err(_) if capture_mode == CaptureMode::Running => {}
            Err(error) => return Err(error),
        }
    }
    tree.epoll_polling = all;
    Ok(())
}

fn inspect(
    of: &OpenFile,
    name: (u32, u32),
    capture_mode: CaptureMode,
) -> Result<Option<EpollPolling>, CaptureError> {
    let (_, fd) = name;
    let what = format!("duplicate file descriptor {fd}");
    let set = held::duplicate(of, name, capture_mode).map_err(io(what))?;
    let parameters = file::epoll_polling(set.as_fd());
    let parameters = parameters.map_err(io(format!(
        "get the busy poll parameters of epoll instance {fd}"
    )))?;
    Ok(parameters.and_then(polling))
}

fn polling(parameters: [u8; 8]) -> Option<EpollPolling> {
    let [a, b, c, d, e, f, prefer, _] = parameters;
    (parameters != [0; 8]).then_some(EpollPolling {
        file: 0.into(),
        microseconds: u32::from_ne_bytes([a, b, c, d]).into(),
        budget: u16::from_ne_bytes([e, f]).into(),
        prefer,
        reserved: 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_read() {
        assert_eq!(polling([0; 8]), None);
        let one = polling([64, 1, 0, 0, 8, 0, 1, 0]).expect("it polls");
        let found = (one.microseconds.get(), one.budget.get(), one.prefer);
        assert_eq!(found, (320, 8, 1));
    }
}
