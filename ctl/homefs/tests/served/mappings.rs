// SPDX-License-Identifier: GPL-2.0
//! A shared mapping neither overwrites what is written at home, nor loses a store in silence.

use crate::Served;

#[test]
#[ignore = "needs root"]
fn a_write_back_keeps_what_was_written_to_its_page_at_home() {
    let rig = Served::new();
    let script = "
at = 1 << 20; open(H + '/f', 'wb').write(bytes(at) + b'abcdef'); open('f').read()
with open('f', 'r+b', 0) as file, mmap.mmap(file.fileno(), 0) as pages, open(H + '/f', 'r+b', 0) as other:
    pages[at] = ord('A'); os.pwrite(other.fileno(), b'C', at + 2); pages.flush(); print(os.pread(other.fileno(), 9, at))
    os.pwrite(file.fileno(), b'E', at + 4); pages[at + 4] = ord('e'); pages.flush(); print(os.pread(other.fileno(), 9, at))
    file.truncate(at + 5); file.truncate(at + 6); pages[at + 5] = ord('f'); pages.flush(); print(os.pread(other.fileno(), 9, at))";
    assert_eq!(rig.python(script), "b'AbCdef'\n".repeat(3));
    rig.wait_for_report("/f is not shared memory with process");
}

#[test]
#[ignore = "needs root"]
fn a_page_that_cannot_be_merged_stays_as_at_home_and_fails_aloud() {
    let rig = Served::new();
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

#[test]
#[ignore = "needs root"]
fn a_write_back_to_a_full_disk_fails_msync_and_is_reported() {
    let rig = Served::with(|setup| setup.tmpfs = Some("size=64k"));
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
