// SPDX-License-Identifier: GPL-2.0
//! A file changes at random before, during and between the rounds of each copier, and the copy must equal it.
//! `PROPTEST_CASES` sets the number of seeds.

use crate::checkpoint::file_data::FileSaver;
use nix::fcntl::FallocateFlags;
use pmig_checkpoint::baseline::Baseline;
use pmig_checkpoint::format::Description;
use pmig_checkpoint::format::Object;
use pmig_checkpoint::reader::Checkpoint;
use pmig_checkpoint::writer::Writer;
use pmig_files::blocks::BlockRequest;
use pmig_files::deltas::Deltas;
use pmig_files::staging::StagedFiles;
use pmig_files::stamp;
use pmig_files::stamp::Stamp;
use pmig_files::stream;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::tree::Tree;
use pmig_proto::MigrationId;
use pmig_resources::ghost_files;
use pmig_resources::private_copies::transfer;
use pmig_sys::file;
use pmig_sys::memory::SharedMemory;
use pmig_sys::sync::lock;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::filesync::Installed;
use pmig_wire::filesync::INSTALLED_DELETED;
use pmig_wire::ghost_files::Contents;
use pmig_wire::ghost_files::CONTENTS_OFFERED;
use pmig_wire::ghost_files::CONTENTS_REPLACES;
use pmig_wire::mm::vma;
use proptest::prelude::*;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::sync::Mutex;
use tempfile::NamedTempFile;
use zerocopy::FromZeros;

type TestResult = Result<(), Box<dyn std::error::Error>>;

const DISK: &str = "/var/tmp";
const TMPFS: &str = "/dev/shm";
const PAGE: u64 = 4096;
const MAX_SIZE: u64 = 1 << 20;

/// The writer of a sparse file.
struct Job {
    state: u64,
    file: NamedTempFile,
    /// A mapping that the survey and the capture see. Others are gone before either.
    mapping: Option<SharedMemory>,
    /// How many changes it makes in the rest of this round.
    budget: u64,
    /// Whether it has done anything but append.
    has_rewritten: bool,
}

impl Job {
    fn new(seed: u64, directory: &str, may_map: bool) -> io::Result<Self> {
        stamp::MARGIN_MS.store(20, Ordering::Relaxed);
        let mut job = Self {
            state: seed,
            file: NamedTempFile::new_in(directory)?,
            mapping: None,
            budget: 0,
            has_rewritten: false,
        };
        job.file.as_file().set_len(MAX_SIZE / 2)?;
        if job.below(3) == 0 && may_map {
            job.mapping = Some(job.map()?);
        }
        (0..30).try_for_each(|_| job.change())?;
        Ok(job)
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.state = self
            .state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.state >> 33) % limit
    }

    fn map(&self) -> io::Result<SharedMemory> {
        let file = self.file.as_file().try_clone()?;
        SharedMemory::of_file(file.into(), 0, MAX_SIZE as usize)
    }

    fn change(&mut self) -> io::Result<()> {
        let file = self.file.as_file().try_clone()?;
        let (size, kind) = (file.metadata()?.len(), self.below(12));
        let (offset, length) = (self.below(size.min(MAX_SIZE) + 1), self.below(6 * PAGE) + 1);
        let bytes = vec![self.below(255) as u8 + 1; length as usize];
        let allocate = |flags, length| stream::allocate(&file, flags, offset, length);
        self.has_rewritten |= kind != 0;
        match kind {
            0 => file.write_all_at(&bytes, size),
            1 => file.set_len((size + self.below(16 * PAGE)).saturating_sub(2 * length)),
            2 => allocate(FallocateFlags::empty(), 4 * length),
            3 => allocate(
                FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE,
                8 * length,
            ),
            4 => file.write_all_at(&bytes, offset),
            5..=8 => {
                let hole = file::seek_content(file.as_fd(), offset, true)?;
                file.write_all_at(&bytes[..length.min(PAGE) as usize], hole.unwrap_or(size))
            }
            _ => {
                let (own, start) = (self.map()?, offset as usize);
                let mapping = self.mapping.as_ref().unwrap_or(&own);
                let bytes = &bytes[..(size.min(MAX_SIZE) - offset).min(length) as usize];
                // On tmpfs a read maps the pages writable.
                assert!(mapping.read(start, bytes.len()).is_some() && mapping.write(start, bytes));
                Ok(())
            }
        }
    }

    /// Few changes, or a later one would hide each that was missed.
    fn count(&mut self) -> u64 {
        [0, 0, 1, 8][self.below(4) as usize]
    }

    fn run(&mut self) -> io::Result<()> {
        (0..self.count()).try_for_each(|_| self.change())
    }

    fn run_during_round(&mut self) -> io::Result<()> {
        let now = self.below(self.budget + 1);
        self.budget -= now;
        (0..now).try_for_each(|_| self.change())
    }

    fn wait_until_stamp_is_old(&self) -> io::Result<()> {
        while Stamp::from(&file::status_of(self.file.as_fd())?).is_recent() {
            std::thread::yield_now();
        }
        Ok(())
    }

    /// Begins a round while the job runs, and returns its survey.
    fn survey(&mut self, flags: u32) -> io::Result<Tree> {
        let tree = self.capture(flags);
        self.run()?;
        if self.below(2) == 0 {
            self.wait_until_stamp_is_old()?;
        }
        (self.budget, self.has_rewritten) = (self.count(), false);
        Ok(tree)
    }

    fn capture(&mut self, flags: u32) -> Tree {
        self.budget = 0;
        let mut tree = pmig_fixtures::image(std::process::id());
        let id = pmig_fixtures::add_file(&mut tree, FileKind::Regular, self.file.path(), flags);
        pmig_fixtures::add_descriptor(&mut tree.processes[0], self.file.as_raw_fd() as u32, id, 0);
        if self.mapping.is_some() {
            let shared = vma::SHARED | vma::WRITE;
            pmig_fixtures::add_vma(&mut tree.processes[0], 1 << 30, MAX_SIZE / PAGE, shared).file =
                id.into();
        }
        let mut contents = Contents::new_zeroed();
        contents.file.set(id);
        contents.flags.set(CONTENTS_OFFERED | CONTENTS_REPLACES);
        tree.contents.push(contents);
        tree
    }

    fn assert_equals(&self, copy: &[u8]) -> TestResult {
        let own = fs::read(self.file.path())?;
        let first = own.iter().zip(copy).position(|(own, copy)| own != copy);
        assert_eq!((copy.len(), first), (own.len(), None), "size, difference");
        Ok(())
    }
}

/// Lets the job run whenever a copier writes.
struct Interleaved<W>(Arc<Mutex<Job>>, W);

impl<W: Write> Write for Interleaved<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        lock(&self.0).run_during_round()?;
        self.1.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.1.flush()
    }
}

fn read(file: &File) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; file.metadata()?.len() as usize];
    file.read_exact_at(&mut bytes, 0).map(|()| bytes)
}

/// Writes the stream of the freeze to `copy`, as a restore does.
fn receive(tree: &Tree, mut sent: Vec<u8>, copy: &File) -> TestResult {
    let size = tree.files[0].file.size.get();
    stream::send_end(&mut sent)?;
    copy.set_len(size)?;
    let target = |_: &_| Some((copy.try_clone().ok()?, size));
    stream::pieces(&mut sent.as_slice(), tree, |_, _| Ok(()), target)?;
    Ok(())
}

fn copy_by_deltas(seed: u64, directory: &str) -> TestResult {
    let job = Arc::new(Mutex::new(Job::new(seed, directory, true)?));
    let (destination, flags) = (tempfile::tempdir_in(TMPFS)?, open::READ | open::WRITE);
    let path = destination.path().join("copy");
    let at_destination = |mut tree: Tree| {
        tree.files[0].path = path.as_os_str().as_bytes().to_vec();
        tree
    };
    if seed.is_multiple_of(2) {
        fs::copy(lock(&job).file.path(), &path)?;
        File::open(&path)?.set_modified(std::time::UNIX_EPOCH)?;
    }
    let mut staged = StagedFiles::new(Some(destination.path()), MigrationId::random()?);
    let mut deltas = Deltas::default();

    let survey = at_destination(lock(&job).survey(flags)?);
    staged.prepare(&survey, CaptureMode::Running)?;
    let wants = BlockRequest::from_records(&staged.wanted(&survey)?)?;
    let mut link = Interleaved(job.clone(), Vec::new());
    deltas.send_tracked(&survey, wants, &mut link, None)?;
    stream::send_end(&mut link)?;
    staged.receive_first(&survey, &mut link.1.as_slice())?;
    let mut job = lock(&job);
    job.run()?;

    let (tree, mut sent) = (at_destination(job.capture(flags)), Vec::new());
    staged.prepare(&tree, CaptureMode::Frozen)?;
    let wants = BlockRequest::from_records(&staged.wanted(&tree)?)?;
    for delta in deltas.rest(&tree, wants)? {
        delta.send(&mut sent)?;
    }
    let copy = staged.copy_of(1).ok_or("no copy")?.file()?;
    receive(&tree, sent, &copy)?;
    job.assert_equals(&read(&copy)?)
}

fn save_series(seed: u64, directory: &str) -> TestResult {
    let appends = seed.is_multiple_of(3);
    let flags = open::WRITE | if appends { open::APPEND } else { open::READ };
    let job = Arc::new(Mutex::new(Job::new(seed, directory, !appends)?));
    let (mut chain, mut baseline) = (Vec::new(), Baseline::default());
    for _ in 0..3 {
        let (file, mut saver) = (tempfile::tempfile_in(TMPFS)?, FileSaver::new(None));
        let to = Box::new(Interleaved(job.clone(), file.try_clone()?));
        let cache = lock(&job).below(2) * MAX_SIZE * 4;
        let mut writer = Writer::new(to, MigrationId::random()?, Some(baseline), cache)?;
        let survey = lock(&job).survey(flags)?;
        saver.save_first(&survey, &mut writer)?;
        lock(&job).run()?;

        let tree = lock(&job).capture(flags);
        writer.hurry();
        let description = Description {
            extents: saver.save_rest(&tree, &[], &mut writer)?,
            ..Description::default()
        };
        baseline = match writer.finish(&description) {
            Err(error) if appends && lock(&job).has_rewritten => {
                assert!(error.to_string().contains("was rewritten"), "{error}");
                (chain, baseline) = Default::default();
                continue;
            }
            finished => finished?.1,
        };
        chain.push(file);
        let files: io::Result<_> = chain.iter().map(File::try_clone).collect();
        let (checkpoint, of) = (Checkpoint::open(files?)?, &tree.files[0]);
        let (mut copy, object) = (vec![0; of.file.size.get() as usize], Object::file(&of.path));
        for part in checkpoint.extents(object) {
            copy[part.start as usize..part.end as usize]
                .copy_from_slice(&checkpoint.read(object, part)?);
        }
        lock(&job).assert_equals(&copy)?;
    }
    Ok(())
}

/// It is read only during the freeze, unless the module tracks its pages.
fn copy_ghost(seed: u64, directory: &str) -> TestResult {
    let mut job = Job::new(seed, directory, true)?;
    let mut tree = job.capture(open::READ | open::WRITE | open::UNLINKED);
    tree.contents[0].flags.set(0);
    let (copy, mut sent) = (tempfile::tempfile_in(TMPFS)?, Vec::new());
    for content in ghost_files::capture::contents(&tree)? {
        content.send(&mut sent)?;
    }
    receive(&tree, sent, &copy)?;
    job.assert_equals(&read(&copy)?)
}

/// The processes only read the file, which is installed on a disk. Another process changes it.
fn copy_privately(seed: u64) -> TestResult {
    let (mut job, cache) = (Job::new(seed, DISK, false)?, tempfile::tempdir_in(TMPFS)?);
    let mut fetcher = transfer::Fetcher::new(cache.path().to_owned(), u64::MAX);
    let mut fetch = |job: &mut Job, mut tree: Tree, mode| {
        tree.installed.marked.push(Installed {
            file: 1.into(),
            flags: INSTALLED_DELETED.into(),
        });
        let (source, mut server) = (tree.clone(), transfer::Server::default());
        let open = |id| Ok(transfer::open_marked(&source, &source.uses(), id));
        let mut ask = |request: &[u8]| {
            job.run_during_round()?;
            server.reply(request, open)
        };
        fetcher.fetch(&mut tree, mode, &mut ask).map(|()| tree)
    };
    job.wait_until_stamp_is_old()?;
    let survey = job.survey(open::READ)?;
    if let Err(error) = fetch(&mut job, survey, CaptureMode::Running) {
        let text = error.to_string();
        let is_named = text.contains("has changed during") || text.contains("end of file");
        assert!(is_named, "{text}");
    }
    job.run()?;
    let tree = job.capture(open::READ);
    let tree = fetch(&mut job, tree, CaptureMode::Frozen)?;
    let copy = tree.installed.selected[&1].as_ref().ok_or("no copy")?;
    job.assert_equals(&read(&copy.0)?)
}

fn check(result: TestResult) -> Result<(), TestCaseError> {
    result.map_err(|error| TestCaseError::fail(error.to_string()))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, max_shrink_iters: 0, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_copied_file_has_every_write(seed: u64, directory in prop_oneof![Just(DISK), Just(TMPFS)]) {
        check(copy_by_deltas(seed, directory))?;
    }

    #[test]
    fn each_checkpoint_of_a_series_has_every_write(seed: u64, directory in prop_oneof![Just(DISK), Just(TMPFS)]) {
        check(save_series(seed, directory))?;
    }

    #[test]
    fn a_ghost_file_has_every_write(seed: u64, directory in prop_oneof![Just(DISK), Just(TMPFS)]) {
        check(copy_ghost(seed, directory))?;
    }

    #[test]
    #[ignore = "needs root"]
    fn a_private_copy_has_every_write(seed: u64) {
        check(copy_privately(seed))?;
    }
}
