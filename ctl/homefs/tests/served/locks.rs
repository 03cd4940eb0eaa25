// SPDX-License-Identifier: GPL-2.0
//! File locks, and shared mappings.

use crate::Served;
use std::time::Duration;

#[test]
#[ignore = "needs root"]
fn a_file_that_is_open_for_writing_can_be_locked_whatever_its_mode() {
    let rig = Served::new();
    let found = rig.python(
        "
fd = os.open('f', os.O_RDWR | os.O_CREAT, 0o444); fcntl.lockf(fd, fcntl.LOCK_EX); fcntl.flock(fd, fcntl.LOCK_EX)
other = open(H + '/f')
print([fails(lambda: lock(other, fcntl.LOCK_SH | fcntl.LOCK_NB)) for lock in (fcntl.lockf, fcntl.flock)])",
    );
    assert_eq!(found, "['EAGAIN', 'EAGAIN']\n");
}

#[test]
#[ignore = "needs root"]
fn one_of_two_posix_locks_in_a_deadlock_fails() {
    for rig in Served::both_kinds() {
        let found = rig.python(
        "
def rival(path, own, other, ready, go):
    file = open(path, 'r+'); fcntl.lockf(file, fcntl.LOCK_EX, 1, own); os.write(ready, b'.'); os.read(go, 1)
    os._exit({None: 0, 'EDEADLK': 1, 'EDEADLOCK': 1}[fails(lambda: fcntl.lockf(file, fcntl.LOCK_EX, 1, other))])
open('f', 'w').close()
for second in ('f', H + '/f'):
    (all_ready, ready), (go, start) = os.pipe(), os.pipe()
    children = [os.fork() or rival(path, n, 1 - n, ready, go) for n, path in enumerate(('f', second))]
    os.read(all_ready, 1); os.read(all_ready, 1); os.write(start, b'..')
    print(sorted(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children)); os.listdir()",
    );
        assert_eq!(found, "[0, 1]\n[0, 1]\n");
    }
}

#[test]
#[ignore = "needs root"]
fn a_counter_under_a_lock_misses_no_increment() {
    for rig in Served::both_kinds() {
        let found = rig.python(
        "
def count(file, is_mapped, lock):
    shared = is_mapped and mmap.mmap(file.fileno(), 8)
    for _ in range(60):
        lock(file, fcntl.LOCK_EX)
        if is_mapped: shared[:] = b'%08d' % (int(shared[:]) + 1)
        else: os.pwrite(file.fileno(), b'%08d' % (int(os.pread(file.fileno(), 8, 0)) + 1), 0)
        lock(file, fcntl.LOCK_UN); time.sleep(0.001)
    os._exit(0)
for n, (is_mapped, lock) in enumerate((m, l) for m in (False, True) for l in (fcntl.lockf, fcntl.flock)):
    open(f'{H}/{n}', 'w').write('0' * 8); children = []
    for path in (f'{n}', f'{H}/{n}'):
        with open(path, 'r+b', 0) as file: children.append(os.fork() or count(file, is_mapped, lock))
    print([os.waitpid(child, 0)[1] for child in children], int(open(f'{H}/{n}').read()))",
    );
        assert_eq!(found, "[0, 0] 120\n".repeat(4));
    }
}

#[test]
#[ignore = "needs root"]
fn a_file_with_a_writer_at_home_cannot_be_mapped_shared() {
    let rig = Served::new();
    let found = rig.python(
        "
def map_it(flags):
    with open('f', 'r+b') as file, mmap.mmap(file.fileno(), 4, flags) as pages: pages[:1] = b'b'
open(H + '/f', 'w').write('aaaa')
with open(H + '/f', 'r+'): print(fails(lambda: map_it(mmap.MAP_SHARED)), fails(lambda: map_it(mmap.MAP_PRIVATE)))
with open(H + '/f', 'r+'), open('f', 'a'): print(fails(lambda: map_it(mmap.MAP_SHARED)))
os.listdir()
with open(H + '/f') as reader: print(fails(lambda: map_it(mmap.MAP_SHARED)), reader.read())",
    );
    assert_eq!(found, "ENODEV None\nENODEV\nNone baaa\n");
}

/// `insert` returns how many rows it has committed. `aside` runs a call in another process, with a database of its own.
const WAL: &str = "
def connect(path):
    database = sqlite3.connect(path, isolation_level=None, timeout=0.2); database.execute('PRAGMA synchronous=OFF')
    database.execute('SELECT count(*) FROM t').fetchall(); return database
def insert(path, count):
    done = 0
    try:
        database = connect(path)
        while done < count: database.execute('INSERT INTO t VALUES (1)'); done += 1
        database.close()
    except sqlite3.OperationalError: pass
    return done
def aside(path, count):
    go, start = os.pipe()
    child = os.fork() or (os.read(go, 1), os._exit(insert(path, count)))
    return lambda: (os.write(start, b'.'), lambda: os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))[1]
def create(name):
    database = sqlite3.connect(f'{H}/{name}'); database.executescript('PRAGMA journal_mode=WAL; CREATE TABLE t(n)'); database.close()
def rows(name):
    os.listdir(); database = connect(f'{H}/{name}')
    assert database.execute('PRAGMA integrity_check').fetchall() == [('ok',)]
    return database.execute('SELECT count(*) FROM t').fetchone()[0]
";

#[test]
#[ignore = "needs root"]
fn sqlite_in_wal_mode_admits_one_host_at_a_time() {
    for rig in Served::both_kinds() {
        let script = "
create('db'); near, far, later = aside('db', 20), aside(H + '/db', 20), aside(H + '/db', 20)
database = connect('db'); database.execute('INSERT INTO t VALUES (1)')
print(near()(), far()()); database.close(); os.listdir()
print(later()(), rows('db'))
create('other'); near = aside('other', 20); database = connect(H + '/other')
print(near()(), rows('other'))";
        assert_eq!(rig.python(&format!("{WAL}{script}")), "20 0\n20 41\n0 0\n");
    }
}

#[test]
#[ignore = "needs root"]
fn sqlite_in_wal_mode_loses_no_row_when_both_hosts_start_at_once() {
    let rig = Served::new();
    let script = "
for n in range(12):
    create(n); near, far = aside(f'{n}', 30), aside(f'{H}/{n}', 250)
    near = near(); time.sleep(n * n / 4000); far = far()
    committed = near() + far()
    assert committed == rows(n), (n, committed, rows(n))
print(n)";
    assert_eq!(rig.python(&format!("{WAL}{script}")), "11\n");
}

#[test]
#[ignore = "needs root"]
fn the_write_back_of_a_locked_mapping_keeps_what_was_stored_at_home() {
    for rig in Served::both_kinds() {
        let script = "
with open(H + '/f', 'w') as file: file.write('abcd')
with open('f', 'r+b') as file, mmap.mmap(file.fileno(), 4) as pages:
    fcntl.lockf(file, fcntl.LOCK_SH, 1, 9); pages[:1] = b'A'
    with open(H + '/f', 'r+b') as other, mmap.mmap(other.fileno(), 4) as theirs:
        theirs[2:3] = b'C'; pages.flush(); print(theirs[:].decode())
        pages[:1] = b'a'; pages.flush(); print(theirs[:].decode())";
        assert_eq!(rig.python(script), "AbCd\nabCd\n");
    }
}

#[test]
#[ignore = "needs root"]
fn a_local_copy_is_read_until_that_very_file_is_locked() {
    let rig = Served::with(|setup| setup.twin = Some("code"));
    rig.at_home(
        "printf home >code; printf copy >../covered/code; touch -d @9 code ../covered/code",
    );
    let script = "
other = open('other', 'w'); fcntl.flock(other, fcntl.LOCK_EX)
for lock in (fcntl.flock, fcntl.lockf):
    fd, rival = os.open('code', os.O_RDONLY | os.O_DIRECT), os.open(H + '/code', os.O_RDWR)
    attempt = lambda: fails(lambda: lock(rival, fcntl.LOCK_EX | fcntl.LOCK_NB))
    before = os.pread(fd, 4, 0); lock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB); print(before, os.pread(fd, 4, 0), attempt())
    os.close(fd); until(lambda: not attempt()); os.close(rival)";
    rig.at_home("chmod 666 code");
    assert_eq!(rig.python(script), "b'copy' b'home' EAGAIN\n".repeat(2));
}

/// `overtake` runs `work` at home as soon as `child` has created a file there, and keeps that child from its CPU for a moment. So the
/// invalidation reaches the kernel before the new inode does.
const OVERTAKE: &str = "
CPUS = os.sched_getaffinity(0); os.sched_setaffinity(0, [max(CPUS)])
def overtake(child, name, work):
    until(lambda: os.path.exists(f'{H}/{name}') or os.waitid(os.P_PID, child, os.WEXITED | os.WNOHANG | os.WNOWAIT))
    os.sched_setscheduler(child, os.SCHED_IDLE, os.sched_param(0))
    result, end = work(), time.monotonic() + 0.1
    while time.monotonic() < end: pass
    os.sched_setaffinity(child, CPUS); return result
";

#[test]
#[ignore = "needs root"]
fn a_lock_shows_what_was_written_at_home_while_another_file_was_created() {
    let script = "
def create(name):
    fd = os.open(name, os.O_RDWR | os.O_CREAT); fcntl.flock(os.open('lock', os.O_RDONLY), fcntl.LOCK_EX)
    os._exit(os.fstat(fd).st_size)
lock = open(H + '/lock', 'w')
for name in 'abcdefgh':
    fcntl.flock(lock, fcntl.LOCK_EX); child = os.fork() or create(name)
    overtake(child, name, lambda: open(f'{H}/{name}', 'w').write('row'))
    fcntl.flock(lock, fcntl.LOCK_UN); print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))";
    let sizes = Served::slow().python(&format!("{OVERTAKE}{script}"));
    assert_eq!(sizes, "3\n".repeat(8));
}

#[test]
#[ignore = "needs root"]
fn sqlite_keeps_the_rows_that_home_commits_while_a_visitor_creates_the_wal() {
    let script = "
for n in range(3):
    create(n); child = os.fork() or os._exit(insert(f'{n}', 1))
    committed = overtake(child, f'{n}-wal', lambda: insert(f'{H}/{n}', 25))
    committed += os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    print(committed > 0, committed - rows(n))";
    let lost = Served::slow().python(&format!("{WAL}{OVERTAKE}{script}"));
    assert_eq!(lost, "True 0\n".repeat(3));
}

#[test]
#[ignore = "needs root"]
fn a_stat_sees_a_write_at_home_that_has_overtaken_its_lookup() {
    let script = "
def look(name, asks):
    os.listdir(); os.write(asks, b'.'); os.stat(name); fcntl.flock(os.open('lock', os.O_RDONLY), fcntl.LOCK_EX)
    os._exit(os.stat(name).st_size)
lock, (asked, asks) = open(H + '/lock', 'w'), os.pipe()
for name in 'abcdefgh':
    open(f'{H}/{name}', 'w').close(); fcntl.flock(lock, fcntl.LOCK_EX); child = os.fork() or look(name, asks)
    # The lookup has then been answered, and the answer is on its way.
    os.read(asked, 1); time.sleep(0.02)
    overtake(child, name, lambda: open(f'{H}/{name}', 'w').write('row'))
    fcntl.flock(lock, fcntl.LOCK_UN); print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))";
    let sizes = Served::slow().python(&format!("{OVERTAKE}{script}"));
    assert_eq!(sizes, "3\n".repeat(8));
}

#[test]
#[ignore = "needs root"]
fn sendfile_after_a_lock_has_what_home_has_appended() {
    let script = "
for size in (5, 4097, 9000):
    wanted = bytes(n % 251 + 1 for n in range(size)); open(f'{H}/{size}', 'wb').write(wanted[:2])
    fd, copy = os.open(f'{size}', os.O_RDONLY), os.memfd_create(''); os.read(fd, 9)
    open(f'{H}/{size}', 'ab').write(wanted[2:]); fcntl.flock(fd, fcntl.LOCK_SH)
    print(os.sendfile(copy, fd, 0, 99999), os.pread(copy, 99999, 0) == wanted)";
    assert_eq!(
        Served::new().python(script),
        "5 True\n4097 True\n9000 True\n"
    );
}

#[test]
#[ignore = "needs root"]
fn lines_that_both_hosts_write_at_the_end_of_a_locked_file_are_all_kept() {
    let rig = Served::with(|setup| {
        setup
            .link
            .with(|link| link.latency = Duration::from_millis(1))
    });
    let script = "
def append(path, access, mark):
    for _ in range(25):
        fd = os.open(path, access); fcntl.lockf(fd, fcntl.LOCK_EX)
        os.lseek(fd, 0, os.SEEK_END); os.write(fd, b'%d\\n' % mark); os.close(fd); time.sleep(0.008 * (path != 'f'))
    os._exit(0)
for access in (os.O_RDWR, os.O_WRONLY):
    open(H + '/f', 'w').close()
    children = [os.fork() or append(path, access, n) for n, path in enumerate(3 * ['f'] + 2 * [H + '/f'])]
    assert not any([os.waitpid(child, 0)[1] for child in children])
    lines = open(H + '/f').read().split(); print([lines.count(str(n)) for n in range(5)])";
    assert_eq!(rig.python(script), "[25, 25, 25, 25, 25]\n".repeat(2));
}

#[test]
#[ignore = "needs root"]
fn the_end_of_a_locked_file_is_where_home_has_cut_it() {
    let rig = Served::with(|setup| {
        setup
            .link
            .with(|link| link.latency = Duration::from_millis(1))
    });
    let script = "
def work(path):
    wrong = 0
    for n in range(40):
        fd = os.open(path, os.O_RDWR); fcntl.lockf(fd, fcntl.LOCK_EX)
        wrong += os.lseek(fd, 0, os.SEEK_END) != os.stat(H + '/f').st_size
        os.write(fd, b'line') if path == 'f' else os.ftruncate(fd, n % 3)
        os.close(fd); time.sleep(0.008 * (path != 'f'))
    os._exit(wrong)
open(H + '/f', 'w').close(); children = [os.fork() or work(path) for path in 3 * ['f'] + 2 * [H + '/f']]
print([os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children])";
    assert_eq!(rig.python(script), "[0, 0, 0, 0, 0]\n");
}
