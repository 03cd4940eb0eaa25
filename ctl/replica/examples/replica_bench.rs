// SPDX-License-Identifier: GPL-2.0
//! Measures the engine over a socket pair, as root, in a temporary directory below `DIR`. Caches are warm.
//!
//! | arguments | measures |
//! |---|---|
//! | `DIR files COUNT` | the last round with ten changed files among `COUNT`, against 1,000; the peak memory |
//! | `DIR file MIB` | the first copy of one file, against rsync; the way back after 1 % of its pages have changed; the last round with 100 changed pages, against a tenth of the size |
//! | `DIR tree PATH` | the first copy of a tree, against rsync; the way back after 1 % of its files were rewritten |

use pmig_replica::Receiver;
use pmig_replica::Round;
use pmig_replica::Sender;
use pmig_replica::Source;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::time::Instant;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const PAGE: u64 = 8192;
const RUNS: usize = 3;

struct Run {
    first: Round,
    last: Round,
    total: Duration,
}

/// Calls `change` before the last round.
fn replicate(from: &Path, to: &Path, change: impl Fn() -> Result) -> Result<Run> {
    fs::create_dir_all(to)?;
    let ((near, far), directory, start) = (UnixStream::pair()?, File::open(to)?, Instant::now());
    let receiver = std::thread::spawn(|| Receiver::run(far, vec![directory.into()], None)?.sync());
    let mut sender = Sender::start(
        near,
        vec![Source::new(File::open(from)?.into(), from)],
        Default::default(),
    )?;
    let first = sender.round(&[])?;
    sender.round(&[])?;
    change()?;
    let last = sender.last_round(&[])?;
    receiver.join().map_err(|_| "the receiver has panicked")??;
    first
        .fallbacks
        .union(&last.fallbacks)
        .for_each(|fallback| eprintln!("{fallback}"));
    Ok(Run {
        first,
        last,
        total: start.elapsed(),
    })
}

/// Prints the medians of two measurements, which take turns.
fn compare(what: &str, measure: impl Fn(usize) -> Result<Duration>) -> Result {
    let mut times = [Vec::new(), Vec::new()];
    for run in 0..2 * RUNS {
        times[run % 2].push(measure(run % 2)?);
        times[run % 2].sort();
    }
    let [own, reference] = times.map(|times| times[RUNS / 2]);
    println!(
        "{what}: {own:.2?} / {reference:.2?} = {:.2}",
        own.div_duration_f64(reference)
    );
    Ok(())
}

/// Leaves the copies `0` and `1` in `top`.
fn first_copy(source: &Path, top: &Path) -> Result {
    compare("first copy / rsync -aHAXS and sync", |side| {
        let copy = top.join(side.to_string());
        if copy.exists() {
            // ext4 is slow to allocate inodes after many deletions.
            fs::rename(&copy, tempfile::tempdir_in(top)?.keep())?;
        }
        rustix::fs::sync();
        if side == 0 {
            return Ok(replicate(source, &copy, || Ok(()))?.total);
        }
        let start = Instant::now();
        if !Command::new("rsync")
            .arg("-aHAXS")
            .arg(source.join(""))
            .arg(&copy)
            .status()?
            .success()
        {
            return Err("rsync has failed".into());
        }
        rustix::fs::syncfs(File::open(copy)?)?;
        Ok(start.elapsed())
    })
}

fn way_back(top: &Path) -> Result {
    let run = replicate(&top.join("0"), &top.join("1"), || Ok(()))?;
    let (bytes, data) = (
        run.first.bytes_transferred + run.last.bytes_transferred,
        run.first.bytes_compared,
    );
    println!(
        "bytes of the way back / data: {bytes} / {data} = {:.4}",
        bytes as f64 / data as f64
    );
    Ok(())
}

fn write_random(path: &Path, length: u64) -> Result {
    fs::create_dir_all(path.parent().ok_or("no parent")?)?;
    io::copy(
        &mut File::open("/dev/urandom")?.take(length),
        &mut File::create(path)?,
    )?;
    Ok(())
}

fn change_pages(path: &Path, count: u64) -> Result {
    let (file, mut page) = (File::options().write(true).open(path)?, [0; PAGE as usize]);
    for _ in 0..count {
        getrandom::fill(&mut page)?;
        file.write_all_at(
            &page,
            getrandom::u64()? % (file.metadata()?.len() / PAGE) * PAGE,
        )?;
    }
    Ok(())
}

fn change_files(directory: &Path, seen: &mut u64) -> Result {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let status = entry.metadata()?;
        *seen += 1;
        if status.is_dir() {
            change_files(&entry.path(), seen)?;
        } else if status.is_file() && seen.is_multiple_of(100) {
            write_random(&entry.path(), status.len())?;
        }
    }
    Ok(())
}

fn main() -> Result {
    const USAGE: &str = "usage: replica_bench DIR (files COUNT | file MIB | tree PATH)";
    let [_, directory, mode, argument] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err(USAGE.into());
    };
    let top = tempfile::tempdir_in(directory)?;
    let top = top.path();
    let sources = [top.join("large"), top.join("small")];
    let last_round = |what, change: &dyn Fn(&Path) -> Result| {
        compare(what, |side| {
            Ok(replicate(&sources[side], &top.join(side.to_string()), || {
                change(&sources[side])
            })?
            .last
            .duration)
        })
    };
    match mode.as_str() {
        "files" => {
            let write = |root: &Path, count: u64| {
                (0..count).try_for_each(|index| {
                    write_random(&root.join(format!("{}/file-{index}", index / 1000)), 100)
                })
            };
            write(&sources[0], argument.parse()?)?;
            write(&sources[1], 1000)?;
            last_round("last round / that with 1,000 files", &|root| {
                write(root, 10)
            })?;
            let status = fs::read_to_string("/proc/self/status")?;
            println!(
                "{}",
                status
                    .lines()
                    .find(|line| line.starts_with("VmHWM"))
                    .ok_or("no VmHWM")?
            );
            Ok(())
        }
        "file" => {
            let size = argument.parse::<u64>()? << 20;
            write_random(&sources[0].join("file"), size)?;
            write_random(&sources[1].join("file"), size / 10)?;
            first_copy(&sources[0], top)?;
            change_pages(&top.join("0/file"), size / PAGE / 100)?;
            way_back(top)?;
            last_round("last round / that with a tenth of the size", &|root| {
                change_pages(&root.join("file"), 100)
            })
        }
        "tree" => {
            first_copy(Path::new(argument), top)?;
            change_files(&top.join("0"), &mut 0)?;
            way_back(top)
        }
        _ => Err(USAGE.into()),
    }
}
