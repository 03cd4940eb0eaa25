// SPDX-License-Identifier: GPL-2.0
//! Nodes are inodes, and paths lead where they do at home.

use crate::Served;
use std::fs;
use std::os::unix::fs::PermissionsExt;

#[test]
#[ignore = "needs root"]
fn a_removed_working_directory_has_no_links() {
    let rig = Served::new();
    let found = rig.python("os.mkdir('d'); os.chdir('d'); os.stat('.'); os.rmdir('../d'); print(os.stat('.').st_nlink)");
    assert_eq!(found, "0\n");
}

#[test]
#[ignore = "needs root"]
fn a_working_directory_follows_its_rename_at_home() {
    let rig = Served::slow();
    let found = rig.python(
        "
os.makedirs('run1/part'); os.chdir('run1'); open('part/before', 'w').close()
os.rename(H + '/run1', H + '/run1.old'); os.makedirs(H + '/run1/part')
open('part/after', 'w').close(); os.mkdir('made')
open(os.environ['A'] + '/run1/part/by-path', 'w').close()
print([sorted(os.listdir(H + path)) for path in ('/run1.old', '/run1.old/part', '/run1/part')])",
    );
    assert_eq!(
        found,
        "[['made', 'part'], ['after', 'before'], ['by-path']]\n"
    );
}

#[test]
#[ignore = "needs root"]
fn no_call_fails_because_its_directory_was_just_renamed() {
    let rig = Served::new();
    let found = rig.python(
        "
import socket
calls = '''os.mkdir('n'); os.mkfifo('n'); os.symlink('f', 'n'); os.link('f', 'n'); os.rename('f', 'n'); os.unlink('f'); os.rmdir('d')
os.stat('f'); os.chmod('f', 0o600); os.chown('f', -1, -1); os.utime('f'); os.truncate('f', 0); os.setxattr('f', 'user.a', b'')
os.listdir(); os.chdir('d'); os.statvfs('f'); open('f'); open('n', 'x'); os.open('.', os.O_TMPFILE | os.O_RDWR)
socket.socket(socket.AF_UNIX).bind('n'); subprocess.call('./f')'''.replace('\\n', '; ').split('; ')
top = os.getcwd()
for n, call in enumerate(calls):
    os.makedirs(f'{H}/{n}/d'); open(f'{H}/{n}/f', 'w').write('#!/bin/sh'); os.chmod(f'{H}/{n}/f', 0o755)
    os.chdir(f'{top}/{n}'); os.rename(f'{H}/{n}', f'{H}/{n}.old')
    if error := fails(lambda: eval(call)): print(call, error)
print(n)",
    );
    assert_eq!(found, "20\n");
}

#[test]
#[ignore = "needs root"]
fn a_path_file_descriptor_keeps_its_inode_after_the_server_has_closed_it() {
    let rig = Served::new();
    let script = "
open('file', 'w').write('first'); path = os.open('file', os.O_PATH)
os.mkdir(H + '/other'); os.rename(H + '/file', H + '/other/file'); open(H + '/file', 'w').write('second')
for n in range(2100): open(f'{H}/other/{n}', 'w').close(); os.stat(f'other/{n}')
print(open(f'/proc/self/fd/{path}').read(), open('file').read())";
    assert_eq!(rig.python(script), "first second\n");
}

#[test]
#[ignore = "needs root"]
fn the_next_open_sees_each_change_at_home() {
    for uid in [0, crate::NOBODY] {
        let rig = Served::with(|setup| setup.uid = uid);
        rig.run("mkdir v1 v2; echo one >v1/f; echo two >v2/f; ln -s v1 now; echo old >f; echo twin >a; ln a b");
        rig.link.with(|link| link.latency = crate::SLOW);
        let found = rig.python(
            "
def after(path, change):
    open(path).read(); open(path).read(); change()
    print(fails(lambda: print(open(path).read().strip())) or '', end='')
def write(path, text):
    with open(H + path, 'w') as file: file.write(text)
def replace(path, text):
    write('/new', text); os.rename(H + '/new', H + path)
def same_times():
    before = os.stat(H + '/f'); write('/f', 'REPLACED'); os.utime(H + '/f', ns=(before.st_atime_ns, before.st_mtime_ns))
after('f', lambda: write('/f', 'new\\n'))
after('f', lambda: replace('/f', 'replaced'))
after('f', same_times)
after('a', lambda: (os.stat('b'), replace('/a', 'single')))
after('now/f', lambda: (os.symlink('v2', H + '/new'), os.rename(H + '/new', H + '/now')))
after('v1/f', lambda: (os.rename(H + '/v1', H + '/v0'), os.rename(H + '/v2', H + '/v1')))
after('f', lambda: os.unlink(H + '/f')); print()
os.link('v1/f', 'twin')
after('v1/f', lambda: (os.rename(H + '/v1', H + '/v2'), os.rename(H + '/v0', H + '/v1')))
def renew():
    os.rename(H + '/v2', H + '/v3'); os.mkdir(H + '/v2'); write('/v2/only', 'found')
os.stat('v2/f'); renew(); print(open('v2/only').read())",
        );
        assert_eq!(
            found,
            "new\nreplaced\nREPLACED\nsingle\ntwo\ntwo\nENOENT\none\nfound\n"
        );
    }
}

#[test]
#[ignore = "needs root"]
fn a_truncation_misses_a_log_that_was_just_rotated() {
    let rig = Served::slow();
    let found = rig.python(
        "
for truncate in (lambda: open('log', 'w').close(), lambda: os.truncate('log', 0)):
    log = open('log', 'wb', 0); log.write(b'kept'); os.fsync(log)
    os.stat('.'); os.stat('log')
    os.rename(H + '/log', H + '/log.1'); open(H + '/log', 'w').write('new')
    truncate()
    print(open(H + '/log.1').read(), os.path.getsize(H + '/log'))",
    );
    assert_eq!(found, "kept 0\nkept 0\n");
}

#[test]
#[ignore = "needs root"]
fn a_file_that_is_replaced_without_pause_always_opens() {
    let rig = Served::new();
    let found = rig.python(
        "
def replace(n):
    with open(H + '/new', 'w') as file: file.write(f'{n:09}')
    os.rename(H + '/new', H + '/status')
replace(0); parent = os.getpid()
if (child := os.fork()) == 0:
    for n in range(1, 10**9):
        if os.getppid() != parent: os._exit(0)
        replace(n)
seen = [int(open('status').read()) for _ in range(300)]
os.kill(child, 9)
print(seen == sorted(seen), len(set(seen)) > 1)",
    );
    assert_eq!(found, "True True\n");
}

#[test]
#[ignore = "needs root"]
fn a_default_acl_overrides_the_umask() {
    let rig = Served::new();
    let found = rig.python(
        "
import struct
os.mkdir('shared'); os.umask(0o077)
entries = [struct.pack('<HHi', tag, rights, -1) for tag, rights in ((1, 7), (4, 7), (32, 5))]
os.setxattr(H + '/shared', 'system.posix_acl_default', struct.pack('<I', 2) + b''.join(entries))
for top in ('shared', '.'):
    open(top + '/file', 'w'); os.mkdir(top + '/directory')
    print(*(oct(os.stat(f'{H}/{top}/{name}').st_mode & 0o777) for name in ('file', 'directory')))",
    );
    assert_eq!(found, "0o664 0o775\n0o600 0o700\n");
}

#[test]
#[ignore = "needs root"]
fn even_root_on_the_destination_has_only_the_users_rights() {
    let rig = Served::slow();
    let set_mode = |name, mode| {
        fs::set_permissions(rig.home.join(name), PermissionsExt::from_mode(mode)).expect("set")
    };
    fs::create_dir(rig.home.join("roots")).expect("made");
    for name in ["secret", "roots/file"] {
        fs::write(rig.home.join(name), "text").expect("written");
    }
    set_mode("secret", 0o600);
    let read = |name| fs::read_to_string(rig.away.join(name)).map_err(|error| error.raw_os_error());
    assert_eq!(read("secret"), Err(Some(libc::EACCES)));
    assert_eq!(read("roots/file").as_deref(), Ok("text"));
    assert!(fs::write(rig.away.join("roots/file"), "other").is_err());
    set_mode("roots", 0o700);
    assert_eq!(read("roots/file"), Err(Some(libc::EACCES)));
}

#[test]
#[ignore = "needs root"]
fn git_clones_commits_and_collects() {
    for is_old in [false, true] {
        let rig = Served::with(|setup| setup.link.with(|link| link.garbles_hello = is_old));
        let found = rig.run(
            "git() { command git -c user.name=test -c user.email=test@example.org \"$@\"; }
            git init -q first; cd first; mkdir d; for n in $(seq 20); do seq $n 500 >d/$n; done; git add .; git commit -qm one
            cd ..; git clone -q first second; cd second; git mv d e; echo more >>e/1; git commit -qam two; git gc -q; git fsck
            cd $H/second; git fsck; git status --short; git log --format=%s; git ls-files | wc -l",
        );
        assert_eq!(found, "two\none\n20\n");
    }
}

#[test]
#[ignore = "needs root"]
fn a_server_without_nodes_gets_paths_and_masked_modes() {
    let rig = Served::with(|setup| setup.link.with(|link| link.garbles_hello = true));
    let found = rig.python(
        "
os.umask(0o027); os.mkdir('d'); file = open('d/f', 'w+b', 0); file.write(b'abc')
print(oct(os.stat(H + '/d').st_mode), oct(os.stat(H + '/d/f').st_mode), open(H + '/d/f').read())
with mmap.mmap(file.fileno(), 3) as shared: shared[0:1] = b'A'
open(H + '/d/f', 'a').write('def'); os.rename('d', 'e')
print(os.stat('e/f').st_size, os.pread(file.fileno(), 9, 0))",
    );
    assert_eq!(found, "0o40750 0o100640 abc\n6 b'Abcdef'\n");
}

#[test]
#[ignore = "needs root"]
fn a_removed_file_is_created_anew_in_a_renamed_working_directory() {
    let rig = Served::slow();
    let found = rig.python(
        "
os.mkdir('d'); os.chdir('d'); open('f', 'w').close(); os.stat('f')
os.rename(H + '/d', H + '/e'); os.unlink(H + '/e/f')
with open('f', 'w') as file: file.write('new')
print(open(H + '/e/f').read())",
    );
    assert_eq!(found, "new\n");
}
