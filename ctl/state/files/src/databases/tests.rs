// SPDX-License-Identifier: GPL-2.0
//! Tests with Python, its SQLite, and libtdb.

use super::*;
use pmig_wire::file::FileKind;
use pmig_wire::mm::vma;
use std::fs;
use std::fs::File;
use std::io;
use std::io::BufRead;
use std::io::BufReader;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Child;
use std::process::Command;
use std::process::Stdio;

const SCRIPT: &str = "
import os, sqlite3, sys
connect = lambda: sqlite3.connect('test.db', isolation_level=None, timeout=0)
for line in sys.stdin:
    try: exec(line); print('ok', flush=True)
    except sqlite3.Error as error: print(error, flush=True)
";

struct Python {
    child: Child,
    database: PathBuf,
    _directory: tempfile::TempDir,
}

impl Python {
    fn start(line: &str) -> io::Result<Self> {
        let directory = pmig_fixtures::directory();
        let mut command = Command::new("python3");
        command.args(["-c", SCRIPT]).current_dir(&directory);
        let mut python = Self {
            child: command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()?,
            database: directory.path().join("test.db"),
            _directory: directory,
        };
        assert_eq!(python.run(line)?, "ok");
        Ok(python)
    }

    fn run(&mut self, line: &str) -> io::Result<String> {
        writeln!(self.child.stdin.as_ref().expect("a pipe"), "{line}")?;
        let mut answer = String::new();
        BufReader::new(self.child.stdout.as_mut().expect("a pipe")).read_line(&mut answer)?;
        Ok(answer.trim().to_owned())
    }

    /// Surveys its mappings and its database, which is file descriptor 3.
    fn survey(&self) -> io::Result<Tree> {
        let pid = self.child.id();
        let mut tree = pmig_fixtures::image(pid);
        tree.processes[0].vmas.clear();
        for line in fs::read_to_string(procfs::path::of(pid, "maps"))?.lines() {
            let words: Vec<_> = line.splitn(3, ['-', ' ']).collect();
            let [start, end] =
                [0, 1].map(|index| u64::from_str_radix(words[index], 16).expect("hex"));
            let flags = match &words[2][..4] {
                "rw-p" => vma::WRITE,
                "r-xp" => vma::EXEC,
                _ => 0,
            };
            pmig_fixtures::add_vma(&mut tree.processes[0], start, (end - start) / 4096, flags);
        }
        let access = open::READ | open::WRITE;
        let id = pmig_fixtures::add_file(&mut tree, FileKind::Regular, &self.database, access);
        pmig_fixtures::add_descriptor(&mut tree.processes[0], 3, id, 0);
        describe(&mut tree, CaptureMode::Running).expect("a survey");
        Ok(tree)
    }

    /// Gives it a copy of its database.
    fn replace_database(&mut self) -> io::Result<FileId> {
        let copy = self.database.with_extension("copy");
        fs::copy(&self.database, &copy)?;
        fs::rename(&copy, &self.database)?;
        let reopen = "fd = os.open('test.db', os.O_RDWR); os.dup2(fd, 3); os.close(fd)";
        assert_eq!(self.run(reopen)?, "ok");
        fs::metadata(&self.database).map(|status| [status.dev(), status.ino()])
    }
}

impl Drop for Python {
    fn drop(&mut self) {
        self.child.wait().expect("the end of its input ends it");
    }
}

#[test]
#[ignore = "needs root"]
fn a_copied_database_works_once_its_stored_id_is_replaced() -> io::Result<()> {
    for setup in ["pass", "db.execute('create table t(n)')"] {
        let mut python = Python::start(&format!("db = connect(); {setup}"))?;
        let tree = python.survey()?;
        let ([stored], []) = (&tree.stored_ids[..], &tree.databases[..]) else {
            panic!("{:?}, {:?}", &tree.stored_ids[..], tree.databases);
        };
        let id = python.replace_database()?;
        let write = "db.executescript('create table if not exists t(n); insert into t values(1)')";
        assert_eq!(python.run(write)?, "attempt to write a readonly database");
        let memory = File::options()
            .write(true)
            .open(procfs::path::mem(stored.pid))?;
        memory.write_all_at(zerocopy::IntoBytes::as_bytes(&id), stored.address)?;
        assert_eq!(python.run(write)?, "ok");
        let second = "db.execute('begin immediate'); connect().execute('begin immediate')";
        assert_eq!(python.run(second)?, "database is locked");
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_pair_that_an_earlier_migration_has_left_stale_is_found() -> io::Result<()> {
    let mut python = Python::start("db = connect(); db.execute('pragma journal_mode=wal')")?;
    let address = python.survey()?.stored_ids[0].address;
    python.replace_database()?;
    let tree = python.survey()?;
    assert_eq!(
        (tree.stored_ids[0].address, tree.databases.len()),
        (address, 0)
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_tdb_opens_that_has_the_former_inode_number_of_an_open_one() -> io::Result<()> {
    const TDB_NOMMAP: u32 = 8;
    for flags in [0, TDB_NOMMAP] {
        let mut python = Python::start(&format!(
            "import ctypes; tdb = ctypes.CDLL('libtdb.so.1'); tdb.tdb_open.restype = ctypes.c_void_p; \
             opens = lambda name: tdb.tdb_open(name, 0, {flags}, os.O_RDWR | os.O_CREAT, 0o600); \
             assert opens(b'test.db'); os.link('test.db', 'mutex.tdb')"
        ))?;
        let tree = python.survey()?;
        let ([stored], []) = (&tree.stored_ids[..], &tree.databases[..]) else {
            panic!("{:?}, {:?}", &tree.stored_ids[..], tree.databases);
        };
        let id = python.replace_database()?;
        assert_eq!(python.survey()?.stored_ids, tree.stored_ids, "stale");
        assert_eq!(python.run("assert not opens(b'mutex.tdb')")?, "ok");
        let memory = File::options()
            .write(true)
            .open(procfs::path::mem(stored.pid))?;
        memory.write_all_at(zerocopy::IntoBytes::as_bytes(&id), stored.address)?;
        let others = "assert opens(b'mutex.tdb') and not opens(b'test.db')";
        assert_eq!(python.run(others)?, "ok");
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn an_open_file_that_is_a_key_of_a_tdb_must_keep_its_inode() -> io::Result<()> {
    const TDB_VOLATILE: u32 = 256;
    const TDB_MUTEX_LOCKING: u32 = 4096 | 1;
    for flags in [0, TDB_VOLATILE, TDB_MUTEX_LOCKING] {
        // A `TDB_DATA` is passed like its two fields.
        let mut python = Python::start(&format!(
            "from ctypes import *; import struct; tdb = CDLL('libtdb.so.1'); tdb.tdb_open.restype = c_void_p; \
             tdb.tdb_runtime_check_for_robust_mutexes(); \
             db = c_void_p(tdb.tdb_open(b'test.db', 10007, {flags}, os.O_RDWR | os.O_CREAT, 0o600)); \
             status = os.fstat(os.open('shared', os.O_CREAT)); key = struct.pack('QQQ', status.st_dev, status.st_ino, 0); \
             store = lambda key: tdb.tdb_store(db, key, c_size_t(len(key)), b'x', c_size_t(1), 0); \
             assert not any(store(b'%30d' % n) for n in range(5000))"
        ))?;
        let shared = python.database.with_file_name("shared");
        for (step, expected) in [
            ("pass", ""),
            ("assert not store(key)", "sqlite-inode"),
            ("assert not tdb.tdb_delete(db, key, c_size_t(24))", ""),
        ] {
            assert_eq!(python.run(step)?, "ok");
            let mut tree = python.survey()?;
            let id = pmig_fixtures::add_file(&mut tree, FileKind::Regular, &shared, open::READ);
            describe(&mut tree, CaptureMode::Frozen).expect("a capture");
            assert_eq!(codes(&tree, false), "", "where it is");
            let mut plan = Plan::default();
            plan.judged.insert(id);
            let mut report = Report::default();
            check(&tree, &plan, false, &mut report);
            let found: String = report.0.iter().map(|finding| finding.code).collect();
            assert_eq!(found, expected, "{flags}: {step}");
        }
    }
    Ok(())
}

const ENCRYPT: &str = "os.pwrite(3, os.urandom(4096), 0)";

#[test]
#[ignore = "needs root"]
fn an_encrypted_database_is_found() -> io::Result<()> {
    let mut python = Python::start(&format!(
        "db = sqlite3.connect('vault'); db.execute('create table t(n)'); {ENCRYPT}"
    ))?;
    // Neither its name nor, in this survey, a mapped library tells.
    python.database.set_file_name("vault");
    assert_eq!(python.survey()?.stored_ids.len(), 1);
    Ok(())
}

fn codes(tree: &Tree, is_checkpoint: bool) -> String {
    let mut report = Report::default();
    check(tree, &Plan::default(), is_checkpoint, &mut report);
    report.0.iter().map(|finding| finding.code).collect()
}

#[test]
#[ignore = "needs root"]
fn numbers_that_no_unix_file_points_to_are_left_alone() -> io::Result<()> {
    for journal in ["delete", "wal"] {
        let mut python = Python::start(&format!(
            "db = connect(); db.executescript('pragma journal_mode={journal}; create table t(n)'); db.close(); \
             import array; fd = os.open('test.db', os.O_RDWR); status = os.fstat(fd); \
             pair = array.array('Q', [status.st_dev, status.st_ino, 0, 0]); \
             decoy = array.array('Q', 3 * [pair.buffer_info()[0]] + [fd])",
        ))?;
        let tree = python.survey()?;
        assert_eq!(
            (&tree.stored_ids[..], codes(&tree, false).as_str()),
            (&[][..], "")
        );

        // Random data is a database only beside a write-ahead log.
        assert_eq!(python.run(ENCRYPT)?, "ok");
        let mut encrypted = python.survey()?;
        assert_eq!(encrypted.databases.len(), 0);
        pmig_fixtures::add_file(
            &mut encrypted,
            FileKind::Regular,
            &python.database.with_extension("db-wal"),
            0,
        );
        describe(&mut encrypted, CaptureMode::Running).expect("a survey");
        assert_eq!(codes(&encrypted, false), "");

        // As on another client of a network file system.
        encrypted.files[0].file.device += 1;
        assert_eq!(
            [false, true].map(|is_checkpoint| codes(&encrypted, is_checkpoint)),
            ["sqlite-inode", "sqlite-device"]
        );
        fs::remove_file(&python.database)?;
        assert_eq!(codes(&tree, true), "sqlite-inode");
    }
    Ok(())
}

#[test]
fn a_stored_id_must_be_in_the_private_data_of_its_process() {
    let mut image = Image::empty(1);
    pmig_fixtures::add_vma(&mut image, 0x1000, 1, vma::WRITE);
    pmig_fixtures::add_vma(&mut image, 0x2000, 1, vma::WRITE | vma::SHARED);
    let addresses = [0x1000, 0x1ff0, 0x1004, 0x1ff8, 0x2000, 0x3000, u64::MAX - 7];
    assert_eq!(
        addresses.map(|address| Memory::may_hold_id(&image, address)),
        [true, true, false, false, false, false, false]
    );
}

#[test]
fn a_program_that_embeds_sqlite_is_recognized() -> io::Result<()> {
    let across_chunks = [&vec![0; CHUNK as usize - 3][..], MAGIC].concat();
    assert!(contains_magic(&across_chunks[..])?);
    assert!(!contains_magic(&across_chunks[..across_chunks.len() - 1])?);
    let mut other = Command::new("sleep").arg("60").spawn()?;
    // This program contains the header too.
    let found = [std::process::id(), other.id()]
        .map(|pid| embeds_sqlite(&pmig_fixtures::image(pid).processes[0]).ok());
    other.kill().and_then(|()| other.wait())?;
    assert_eq!(found, [Some(true), Some(false)]);
    Ok(())
}
