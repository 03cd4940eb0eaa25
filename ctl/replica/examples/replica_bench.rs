// SPDX-License-Identifier: GPL-2.0
//! Measures the engine, as root, in a temporary directory below `DIR`. Caches are warm.
//!
//! | arguments | measures | space |
//! |---|---|---|
//! | `DIR files COUNT` | the last round with ten changed files among `COUNT`, against 1,000; the peak memory of each side | 8 KiB a file |
//! | `DIR file MIB` | the first copy of one file, against rsync; the way back after every 100th page of 8 KiB has changed | 3 copies |
//! | `DIR tree PATH` | the same for a tree | 6 copies |
//!
//! As with a local rsync, the two sides are processes on a socket pair, and a copy is timed from their start to their end.

use pmig_replica::Receiver;
use pmig_replica::Round;
use pmig_replica::Sender;
use pmig_replica::Source;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::process::Stdio;
use std::time::Duration;
use std::time::Instant;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const PAGE: usize = 8192;
/// First copies are repeated so often, as far as they fit into the budget.
const RUNS: u32 = 3;
const BUDGET: Duration = Duration::from_secs(70);

struct Run {
    /// All but the last.
    rounds: Vec<Round>,
    last: Round,
    receiver_memory: String,
}

fn peak_memory() -> Result<String> {
    let status = fs::read_to_string("/proc/self/status")?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    Ok(peak.ok_or("no VmHWM")?.trim().to_owned())
}

fn median(times: impl IntoIterator<Item = Duration>) -> Duration {
    let mut times = Vec::from_iter(times);
    times.sort();
    (times[(times.len() - 1) / 2] + times[times.len() / 2]) / 2
}

fn print_ratio(what: &str, own: Duration, reference: Duration) {
    let ratio = own.div_duration_f64(reference);
    println!("{what}: {own:.2?} / {reference:.2?} = {ratio:.2}");
}

/// The child of [`replicate`].
fn receive(directory: &str) -> Result {
    let stream = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    Receiver::run(stream, vec![File::open(directory)?.into()], None)?.sync()?;
    print!("{}", peak_memory()?);
    Ok(())
}

/// Runs `count` rounds, each followed by `change`, and then the last one.
fn replicate(from: &Path, to: &Path, count: usize, change: impl Fn() -> Result) -> Result<Run> {
    fs::create_dir_all(to)?;
    let (near, far) = UnixStream::pair()?;
    let sources = vec![Source::new(File::open(from)?.into(), from)];
    let receiver = Command::new(std::env::current_exe()?)
        .arg(to)
        .arg("receive")
        .stdin(OwnedFd::from(far))
        .stdout(Stdio::piped())
        .spawn()?;
    let mut sender = Sender::start(near, sources, Default::default())?;
    let mut rounds = Vec::new();
    for _ in 0..count {
        rounds.push(sender.round(&[])?);
        change()?;
    }
    let last = sender.last_round(&[])?;
    drop(sender);
    let output = receiver.wait_with_output()?;
    if !output.status.success() {
        return Err("the receiver has failed".into());
    }
    for fallback in rounds
        .iter()
        .chain([&last])
        .flat_map(|round| &round.fallbacks)
    {
        eprintln!("{fallback}");
    }
    Ok(Run {
        rounds,
        last,
        receiver_memory: String::from_utf8(output.stdout)?,
    })
}

fn rsync(from: &Path, to: &Path) -> Result {
    let status = Command::new("rsync")
        .arg("-aHAXS")
        .arg(from.join(""))
        .arg(to)
        .status()?;
    if !status.success() {
        return Err("rsync has failed".into());
    }
    Ok(rustix::fs::syncfs(File::open(to)?)?)
}

fn time(work: impl FnOnce() -> Result) -> Result<Duration> {
    rustix::fs::sync();
    let start = Instant::now();
    work()?;
    Ok(start.elapsed())
}

/// Returns the regular files below `directory`, with their sizes.
fn list(directory: &Path) -> Result<Vec<(PathBuf, u64)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let status = entry.metadata()?;
        if status.is_dir() {
            files.extend(list(&entry.path())?);
        } else if status.is_file() {
            files.push((entry.path(), status.len()));
        }
    }
    Ok(files)
}

fn measure_copies(source: &Path, top: &Path) -> Result {
    let files = list(source)?;
    for (path, _) in &files {
        io::copy(&mut File::open(path)?, &mut io::sink())?;
    }
    let copies = [top.join("replica"), top.join("rsync")];
    let (mut own, mut reference, start) = (Vec::new(), Vec::new(), Instant::now());
    for run in 1..=RUNS {
        for copy in copies.iter().filter(|copy| copy.exists()) {
            if files.len() == 1 {
                fs::remove_dir_all(copy)?;
            } else {
                // ext4 is slow to allocate inodes after many deletions.
                fs::rename(copy, copy.with_extension(run.to_string()))?;
            }
        }
        own.push(time(|| {
            replicate(source, &copies[0], 1, || Ok(())).map(drop)
        })?);
        reference.push(time(|| rsync(source, &copies[1]))?);
        if start.elapsed() / run * (run + 1) > BUDGET {
            break;
        }
    }
    println!("{} files: {own:.2?}, rsync {reference:.2?}", files.len());
    print_ratio(
        "first copy / rsync -aHAXS and sync",
        median(own),
        median(reference),
    );
    measure_way_back(
        &copies[0],
        &copies[1],
        files.iter().map(|file| file.1).sum(),
    )
}

fn measure_way_back(from: &Path, to: &Path, data: u64) -> Result {
    let files = list(from)?;
    let pages = files.iter().flat_map(|(path, size)| {
        (0..*size)
            .step_by(PAGE)
            .map(move |offset| (path, offset, PAGE.min((size - offset) as usize)))
    });
    let (mut page, mut changed) = ([0; PAGE], 0);
    for (path, offset, length) in pages.step_by(100) {
        getrandom::fill(&mut page)?;
        File::options()
            .write(true)
            .open(path)?
            .write_all_at(&page[..length], offset)?;
        changed += length;
    }
    let run = replicate(from, to, 1, || Ok(()))?;
    let bytes = run.rounds[0].bytes_transferred + run.last.bytes_transferred;
    println!(
        "bytes of the way back / data: {bytes} / {data} = {:.4}, with {changed} changed",
        bytes as f64 / data as f64
    );
    Ok(())
}

fn write_small_files(root: &Path, count: u64) -> Result {
    let mut contents = [0; 100];
    getrandom::fill(&mut contents)?;
    for index in 0..count {
        let directory = root.join((index / 1000).to_string());
        if index.is_multiple_of(1000) {
            fs::create_dir_all(&directory)?;
        }
        fs::write(directory.join(format!("file-{index}")), contents)?;
    }
    Ok(())
}

/// A replication has only one last round. The rounds before it have the same changes, and show whether it is an outlier.
fn measure_last_round(top: &Path, count: u64) -> Result {
    let measure = |name: &str, count: u64| -> Result<Run> {
        let source = top.join(name);
        write_small_files(&source, count)?;
        replicate(&source, &source.with_extension("copy"), 32, || {
            write_small_files(&source, 10)
        })
    };
    let small = (0..5)
        .map(|run| measure(&format!("small-{run}"), 1000))
        .collect::<Result<Vec<_>>>()?;
    let large = measure("large", count)?;
    let earlier = |run: &Run| median(run.rounds[1..].iter().map(|round| round.duration));
    print_ratio(
        "last round / that with 1,000 files",
        large.last.duration,
        median(small.iter().map(|run| run.last.duration)),
    );
    print_ratio(
        "the same for the median of 31 earlier rounds",
        earlier(&large),
        median(small.iter().map(earlier)),
    );
    println!(
        "peak memory: sender {}, receiver {}",
        peak_memory()?,
        large.receiver_memory
    );
    Ok(())
}

fn main() -> Result {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    match arguments[..] {
        [directory, "receive"] => receive(directory),
        [directory, "files", count] => {
            measure_last_round(tempfile::tempdir_in(directory)?.path(), count.parse()?)
        }
        [directory, "tree", path] => {
            measure_copies(Path::new(path), tempfile::tempdir_in(directory)?.path())
        }
        [directory, "file", mebibytes] => {
            let top = tempfile::tempdir_in(directory)?;
            let source = top.path().join("source");
            fs::create_dir(&source)?;
            let noise = blake3::Hasher::new()
                .finalize_xof()
                .take(mebibytes.parse::<u64>()? << 20);
            io::copy(
                &mut io::BufReader::with_capacity(1 << 20, noise),
                &mut File::create(source.join("file"))?,
            )?;
            measure_copies(&source, top.path())
        }
        _ => Err("usage: replica_bench DIR (files COUNT | file MIB | tree PATH)".into()),
    }
}
