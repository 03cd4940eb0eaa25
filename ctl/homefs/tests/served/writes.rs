// SPDX-License-Identifier: GPL-2.0
//! Writes are delayed only while nobody else has the file open, and never lost in silence.

use crate::Served;
use std::fs;
use std::fs::File;
use std::io::Write;

#[test]
#[ignore = "needs root"]
fn writes_to_a_file_of_its_own_do_not_wait_but_close_does() {
    let rig = Served::new();
    let mut log = File::create(rig.away.join("log")).expect("made");
    let lines: Vec<String> = (0..2000).map(|number| format!("{number}\n")).collect();
    let (requests, _) = rig.traffic(|| {
        rig.link.with(|link| link.is_held = true);
        lines
            .iter()
            .for_each(|line| log.write_all(line.as_bytes()).expect("written"));
        rig.link
            .with(|link| (link.is_held, link.latency) = (false, crate::SLOW));
        drop(log);
    });
    assert_eq!(
        fs::read_to_string(rig.home.join("log")).expect("read"),
        lines.concat()
    );
    assert!(requests < 10, "{requests}");
}

#[test]
#[ignore = "needs root"]
fn a_delayed_write_arrives_without_a_close() {
    let rig = Served::new();
    let mut log = File::create(rig.away.join("log")).expect("made");
    (0..100).for_each(|_| log.write_all(b"line\n").expect("written"));
    crate::until(|| fs::metadata(rig.home.join("log")).expect("found").len() == 500);
}

#[test]
#[ignore = "needs root"]
fn a_write_is_at_home_when_it_returns_if_the_file_is_open_there() {
    let rig = Served::slow();
    let found = rig.python(
        "
open('before', 'w').close(); reader = open(H + '/before', 'rb', 0); log = open('before', 'ab', 0)
print([(log.write(b'x'), reader.read())[1] for _ in range(3)])
log = open('after', 'ab', 0); reader = open(H + '/after', 'rb', 0); os.listdir()
print([(log.write(b'y'), reader.read())[1] for _ in range(3)])",
    );
    assert_eq!(found, "[b'x', b'x', b'x']\n[b'y', b'y', b'y']\n");
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_fails_fsync_close_and_the_next_write() {
    let rig = Served::with(|setup| setup.mount = Some(("tmpfs", "size=64k")));
    let found = rig.python(
        "
fd = os.open('f', os.O_WRONLY | os.O_CREAT); print(os.write(fd, bytes(100_000)))
print(fails(lambda: os.fsync(fd)), fails(lambda: os.close(os.dup(fd))), fails(lambda: os.write(fd, b'x')))
os.ftruncate(fd, 0); print(os.pwrite(fd, bytes(100_000), 0), fails(lambda: os.close(fd)))",
    );
    assert_eq!(found, "100000\nENOSPC ENOSPC ENOSPC\n65536 None\n");
}

#[test]
#[ignore = "needs root"]
fn a_close_has_the_error_of_a_write_that_is_still_on_its_way() {
    let rig = Served::with(|setup| {
        setup.mount = Some(("tmpfs", "size=64k"));
        setup.link.with(|link| link.latency = crate::SLOW);
    });
    let found = rig.python(
        "
for sizes in ([100_000], [1000, 1000, 98_000]):
    fd = os.open('f', os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    print(sum(os.write(fd, bytes(size)) for size in sizes), fails(lambda: os.close(fd)))",
    );
    assert_eq!(found, "100000 ENOSPC\n100000 ENOSPC\n");
}

#[test]
#[ignore = "needs root"]
fn appended_lines_of_both_hosts_stay_whole() {
    let rig = Served::new();
    let found = rig.python(
        "
def append(log, mark):
    for n in range(600): log.write(b'%s %0300d\\n' % (mark, n))
# The first goes through the page cache.
logs = {b'a': open('log', 'a+b', 0), b'b': open('log', 'ab', 0), b'c': open(H + '/log', 'ab', 0)}
for pair in ([b'a', b'c'], [b'b', b'c']):
    os.truncate(H + '/log', 0)
    threads = [threading.Thread(target=append, args=(logs[mark], mark)) for mark in pair]
    [thread.start() for thread in threads]; [thread.join() for thread in threads]; os.fsync(logs[pair[0]])
    lines = open(H + '/log', 'rb').read().splitlines()
    print(all([int(line[2:]) for line in lines if line[:1] == mark] == list(range(600)) for mark in pair), len(lines))",
    );
    assert_eq!(found, "True 1200\nTrue 1200\n");
}

#[test]
#[ignore = "needs root"]
fn a_write_of_roots_unprivileged_child_clears_the_setuid_bit() {
    let rig = Served::with(|setup| setup.uid = 0);
    let found = rig.run(
        "touch f; chmod 6777 f; echo >>f; stat -c %a $H/f
        setpriv --reuid 65534 --regid 65534 --clear-groups sh -c 'echo >>f'; stat -c %a $H/f",
    );
    assert_eq!(found, "6777\n777\n");
}
