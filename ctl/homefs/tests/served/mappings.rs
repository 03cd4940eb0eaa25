// SPDX-License-Identifier: GPL-2.0
//! A shared mapping neither overwrites what is written at home, nor loses a store in silence.

use crate::until;
use crate::Served;
use std::fs;

#[test]
#[ignore = "needs root"]
fn a_write_back_keeps_what_was_written_to_its_page_at_home() {
    for rig in Served::both_kinds() {
        let script = "
at = 1 << 20; open(H + '/f', 'wb').write(bytes(at) + b'abcdef'); open('f').read()
with open('f', 'r+b', 0) as file, mmap.mmap(file.fileno(), 0) as pages, open(H + '/f', 'r+b', 0) as other:
    pages[at] = ord('A'); os.pwrite(other.fileno(), b'C', at + 2); pages.flush(); print(os.pread(other.fileno(), 9, at))
    os.pwrite(file.fileno(), b'E', at + 4); pages[at + 4] = ord('e'); pages.flush(); print(os.pread(other.fileno(), 9, at))
    file.truncate(at + 5); file.truncate(at + 6); pages[at + 5] = ord('f'); pages.flush(); print(os.pread(other.fileno(), 9, at))";
        assert_eq!(rig.python(script), "b'AbCdef'\n".repeat(3));
        rig.wait_for_report("/f is not shared memory with process");
    }
}

#[test]
#[ignore = "needs root"]
fn a_page_that_cannot_be_merged_stays_as_at_home_and_fails_aloud() {
    for rig in Served::both_kinds() {
        let script = "
at = 20 << 20; other = open(H + '/f', 'wb'); other.truncate(at + 5000); other.close()
with open('f', 'r+b', 0) as file, mmap.mmap(file.fileno(), 0) as pages, open(H + '/f', 'r+b', 0) as other:
    file.read(); show = lambda: print(fails(pages.flush), *(os.pread(other.fileno(), 3, at + n).hex() for n in (0, 4096)))
    pages[at] = pages[at + 4096] = 1; os.pwrite(file.fileno(), b'\\2', at + 1); show()
    pages[at] = pages[at + 4096] = 3; os.pwrite(other.fileno(), b'\\4', at + 2); show()";
        assert_eq!(
            rig.python(script),
            "None 010200 010000\nEBUSY 010204 030000\n"
        );
        rig.wait_for_report("a write to /f has not reached the home node: a process there");
    }
}

#[test]
#[ignore = "needs root"]
fn a_write_back_to_a_full_disk_fails_msync_and_is_reported() {
    let rig = Served::with(|setup| setup.mount = Some(("tmpfs", "size=64k")));
    let script = "
file = open('f', 'w+b'); file.truncate(100_000); pages = mmap.mmap(file.fileno(), 0)
pages[:] = b'x' * 100_000; print(fails(pages.flush))";
    assert_eq!(rig.python(script), "ENOSPC\n");
    rig.wait_for_report("a write to /f has not reached the home node: No space");
}

#[test]
#[ignore = "needs root"]
fn a_writer_at_home_is_found_on_any_file_system() {
    let rig = Served::new();
    rig.mount_at_home("ramfs", "ram");
    rig.at_home("echo text >ram/f; chmod 666 ram/f");
    let script = "
def map_it():
    with open('ram/f', 'r+b') as file: mmap.mmap(file.fileno(), 0).close()
def attempt(): print(fails(map_it)); os.listdir()
with open(H + '/ram/f'): attempt()
with open(H + '/ram/f', 'a'): attempt()
with open(H + '/ram/f', 'r+b') as other: pages = mmap.mmap(other.fileno(), 0)
os.closerange(3, 99); attempt()";
    assert_eq!(rig.python(script), "None\nENODEV\nENODEV\n");
}

#[test]
#[ignore = "needs root"]
fn no_call_on_a_page_without_a_copy_hides_a_store_at_home() {
    let rig = Served::new();
    // A store to a mapping at home invalidates nothing.
    let script = "
end = 20 << 20; other = open(H + '/f', 'wb'); other.truncate(end); other.close()
file, direct = open('f', 'r+b', 0), os.open('f', os.O_RDONLY | os.O_DIRECT); pages = mmap.mmap(file.fileno(), 0)
other = open(H + '/f', 'r+b', 0); theirs = mmap.mmap(other.fileno(), 0); theirs[end - 3 * 4096:] = bytes(3 * 4096); file.read()
calls = lambda: os.pwrite(file.fileno(), b'w', at + 9), lambda: os.pread(direct, 9, at), lambda: os.pread(direct, 4096, at)
for n, call in enumerate(calls):
    at = end - (n + 1) * 4096; pages[at]; theirs[at + 1] = 2; call(); pages[at] = 1
    outcome = fails(pages.flush), theirs[at]
    print(theirs[at + 1], outcome in (('EBUSY', 0), (None, 1))); fcntl.flock(file, fcntl.LOCK_SH)";
    assert_eq!(rig.python(script), "2 True\n".repeat(3));
}

#[test]
#[ignore = "needs root"]
fn a_page_that_is_dirty_across_a_reboot_overwrites_nothing() {
    let mut view = Served::view_of("echo abc | tee alone >both; chmod 666 alone both");
    let program = "import errno, mmap, os
maps = [mmap.mmap(os.open(name, os.O_RDWR), 0) for name in ('alone', 'both')]
for pages in maps: pages[:1] = b'A'
os.mkdir('ready'); os.read(0, 1)
for pages in maps:
    try: print(pages.flush())
    except OSError as error: print(errno.errorcode[error.errno])";
    let child = view.spawn(&format!("exec python3 -Ic \"{program}\""));
    until(|| view.home.join("ready").exists());
    let [alone, both] = ["alone", "both"].map(|name| view.home.join(name));
    let read = |path| fs::read_to_string(path).expect("read");
    view.0.reboot(|| {
        assert_eq!(read(&both), "abc\n");
        fs::write(&both, "abC\n").expect("written");
    });
    let output = child.wait_with_output().expect("a status");
    assert_eq!(output.stdout, b"None\nEBUSY\n", "{output:?}");
    assert_eq!([&alone, &both].map(read), ["Abc\n", "abC\n"]);
    view.wait_for_report("a write to /both has not reached the home node");
}
