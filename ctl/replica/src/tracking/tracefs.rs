// SPDX-License-Identifier: GPL-2.0
//! A private tracefs instance, on a detached mount, and the binary format of its ring buffers.

use super::integer;
use pmig_sys::mount::FileSystem;
use pmig_sys::procfs;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;

const PREFIX: &str = "pmig-replica-";
/// For each CPU: about 30,000 events.
const BUFFER_KIB: usize = 2048;

/// The position of an integer in an event.
#[derive(Debug, Clone, Copy)]
pub(super) struct Field {
    offset: usize,
    size: usize,
}

impl Field {
    /// `common_type`, the ID of the tracepoint.
    pub(super) const TYPE: Self = Self { offset: 0, size: 2 };

    /// Finds a line such as `field:u64 ino; offset:40; size:8;`.
    fn parse(format: &str, name: &str) -> Option<Self> {
        let mut values = format.split_once(&format!(" {name};"))?.1.split(';');
        let mut next = || values.next()?.split_once(':')?.1.parse().ok();
        Some(Self {
            offset: next()?,
            size: next()?,
        })
    }

    pub(super) fn read(self, event: &[u8]) -> Option<u64> {
        integer(event, self.offset, self.size)
    }
}

pub(crate) struct Instance {
    path: PathBuf,
    buffers: Vec<File>,
    /// Its release stops the tracing and frees the buffers, also if this process is killed.
    free_buffer: Option<File>,
    _mount: OwnedFd,
}

impl Instance {
    pub(super) fn new() -> io::Result<Self> {
        let mount = FileSystem::new(c"tracefs")?.mount(0)?;
        let instances = Path::new(&procfs::path::own_fd(mount.as_raw_fd())).join("instances");
        // A live instance has open files, which make rmdir fail. The lock covers the time until it has.
        let lock = File::open(&instances)?;
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive)?;
        for entry in fs::read_dir(&instances)?.flatten() {
            if entry.file_name().to_string_lossy().starts_with(PREFIX) {
                let _ = fs::remove_dir(entry.path());
            }
        }
        let path = instances.join(format!(
            "{PREFIX}{:x}",
            getrandom::u64().map_err(io::Error::other)?
        ));
        fs::create_dir(&path)?;
        let mut instance = Self {
            path,
            buffers: Vec::new(),
            free_buffer: None,
            _mount: mount,
        };
        instance.free_buffer = Some(File::create(instance.path.join("free_buffer"))?);
        drop(lock);
        instance.set("options/disable_on_free", "1")?;
        // Only in this mode does a page say that events were lost before it.
        instance.set("options/overwrite", "1")?;
        instance.set("buffer_size_kb", &BUFFER_KIB.to_string())?;
        for cpu in fs::read_dir(instance.path.join("per_cpu"))? {
            let path = cpu?.path().join("trace_pipe_raw");
            instance.buffers.push(
                File::options()
                    .read(true)
                    .custom_flags(libc::O_NONBLOCK)
                    .open(path)?,
            );
        }
        Ok(instance)
    }

    pub(crate) fn set(&self, file: &str, value: &str) -> io::Result<()> {
        fs::write(self.path.join(file), value)
    }

    fn get(&self, file: &str) -> io::Result<String> {
        fs::read_to_string(self.path.join(file))
    }

    /// Enables a tracepoint. Returns its ID, and the fields with these `names`.
    pub(super) fn enable(&self, tracepoint: &str, names: &[&str]) -> io::Result<(u64, Vec<Field>)> {
        let id = self
            .get(&format!("events/{tracepoint}/id"))?
            .trim()
            .parse()
            .ok();
        let format = self.get(&format!("events/{tracepoint}/format"))?;
        let fields = names
            .iter()
            .map(|name| Field::parse(&format, name))
            .collect();
        let layout = id
            .zip(fields)
            .ok_or_else(|| io::Error::other("unknown format"))?;
        self.set(&format!("events/{tracepoint}/enable"), "1")?;
        Ok(layout)
    }

    pub(super) fn is_on(&self) -> bool {
        self.get("tracing_on").is_ok_and(|value| value == "1\n")
    }

    /// Visits at least the events that are buffered now. Returns false if any were lost.
    pub(super) fn drain(&self, mut visit: impl FnMut(&[u8]) -> Option<()>) -> bool {
        let mut page = vec![0; rustix::param::page_size()];
        let mut is_complete = true;
        for mut buffer in &self.buffers {
            for _ in 0..2 * BUFFER_KIB * 1024 / page.len() {
                match buffer.read(&mut page) {
                    Ok(0) => break,
                    Ok(length) => is_complete &= parse_page(&page[..length], &mut visit).is_some(),
                    Err(error) => {
                        // A CPU that has never been online has no buffer.
                        is_complete &=
                            matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::ENODEV));
                        break;
                    }
                }
            }
        }
        is_complete
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.buffers.clear();
        self.free_buffer = None;
        let _ = fs::remove_dir(&self.path);
    }
}

/// Follows `events/header_page` and `events/header_event`. Returns `None` if events were lost.
fn parse_page(page: &[u8], visit: &mut impl FnMut(&[u8]) -> Option<()>) -> Option<()> {
    const RB_MISSED_EVENTS: u64 = 1 << 31;
    const PADDING: u64 = 29;
    let length = integer(page, 8, 4).filter(|commit| commit & RB_MISSED_EVENTS == 0)?;
    let mut events = page.get(16..16 + length as usize)?;
    while let Some(header) = integer(events, 0, 4) {
        let (data_offset, length) = match header & 31 {
            0 => (Some(8), integer(events, 4, 4)?),
            words @ 1..PADDING => (Some(4), words * 4),
            PADDING if header == PADDING => break,
            PADDING => (None, integer(events, 4, 4)?),
            _timestamp => (None, 4),
        };
        let event = events.split_off(..4 + length as usize)?;
        if let Some(offset) = data_offset {
            visit(event.get(offset..)?)?;
        }
    }
    Some(())
}
