// SPDX-License-Identifier: GPL-2.0
//! What is cached costs no request, and is dropped when it changes.

use crate::rig::order;
use crate::until;
use crate::Served;
use pmig_relay::files::ClientOutline;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use std::fs;
use std::fs::File;
use std::io::Read;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

#[test]
#[ignore = "needs root"]
fn small_files_cost_one_open_each_and_no_data_the_second_time() {
    let rig = Served::new();
    rig.run("mkdir $H/small; for n in $(seq 50); do head -c 4096 /dev/zero >$H/small/$n; done");
    let read_all = || {
        for entry in fs::read_dir(rig.away.join("small")).expect("listed") {
            let path = entry.expect("an entry").path();
            assert_eq!(fs::metadata(&path).expect("found").len(), 4096);
            assert_eq!(fs::read(&path).expect("read"), [0; 4096]);
        }
    };
    // Beside each open there is a close, for which nobody waits.
    let (cold, warm) = (rig.traffic(read_all), rig.traffic(read_all));
    assert!(cold.0 < 2 * 50 + 15 && cold.1 > 50 * 4096, "{cold:?}");
    assert!(warm.0 < 2 * 50 + 15 && warm.1 < 50 * 512, "{warm:?}");
}

#[test]
#[ignore = "needs root"]
fn an_unchanged_directory_costs_one_open_the_second_time() {
    let rig = Served::new();
    rig.run("mkdir $H/many; cd $H/many; seq 1000 | xargs touch");
    let list = || {
        assert_eq!(
            fs::read_dir(rig.away.join("many")).expect("listed").count(),
            1000
        )
    };
    list();
    let (requests, bytes) = rig.traffic(|| (0..50).for_each(|_| list()));
    // Beside each open there is a close, for which nobody waits.
    assert!(
        requests < 2 * 50 + 15 && bytes < 50 * 1024,
        "{requests} {bytes}"
    );
}

#[test]
#[ignore = "needs root"]
fn a_listing_has_what_has_changed_during_a_reboot_of_the_home_node() {
    let mut view = Served::view();
    let program = "import os, time
os.makedirs('/work/d'); os.chdir('/work'); os.listdir('d'); open('ready', 'w').close()
while not os.path.exists('stop'): time.sleep(0.01)
print(*os.listdir('d'))";
    let child = view.spawn(&format!("exec python3 -I - <<'END'\n{program}\nEND"));
    let work = view.home.join("work");
    until(|| work.join("ready").exists());
    view.0
        .reboot(|| fs::write(work.join("d/new"), "").expect("a file"));
    fs::write(work.join("stop"), "").expect("a file");
    assert_eq!(child.wait_with_output().expect("a status").stdout, b"new\n");
}

/// A listing has all changes before its open or rewind, and each entry that stays meanwhile once.
#[test]
#[ignore = "needs root"]
fn listings_follow_random_changes_of_both_hosts() {
    let found = Served::new().python(
        "
import random
random.seed(1); os.mkdir('d'); model = {str(n) for n in range(300)}
for name in model: open(f'{H}/d/{name}', 'w').close()
held = os.open('d', os.O_RDONLY); os.listdir(held)
def change():
    top, (old, new) = random.choice(['d', H + '/d']), (str(random.randrange(400)) for _ in 'ab')
    if old not in model: open(f'{top}/{old}', 'w').close(); model.add(old)
    elif new in model: os.unlink(f'{top}/{old}'); model.remove(old)
    else: os.rename(f'{top}/{old}', f'{top}/{new}'); model.remove(old); model.add(new)
    return {old, new}
for step in range(600):
    kind = random.choice('cllllrp')
    if kind == 'c':
        change()
    elif kind == 'p':
        with os.scandir('d') as entries:
            names = [next(entries).name]; changed = change(); names += [entry.name for entry in entries]
        assert sorted(name for name in names if name not in changed) == sorted(model - changed), step
    else:
        assert sorted(os.listdir(held if kind == 'r' else 'd')) == sorted(model), step
print(step)",
    );
    assert_eq!(found, "599\n");
}

/// Returns once the client has carried out an order.
fn tell(rig: &Served, what: &Order) {
    order(&rig.client, what);
    // Its answer follows that order.
    let (own, theirs) = mailbox::pair().expect("sockets");
    let describe = Order::Describe { pause: false };
    mailbox::send(rig.client.mailbox.as_fd(), &describe, &[theirs.as_fd()]).expect("sent");
    mailbox::receive::<ClientOutline>(own.as_fd()).expect("an answer");
}

#[test]
#[ignore = "needs root"]
fn the_root_of_a_view_stays_cached_through_a_long_precopy() {
    let rig = Served::view();
    let mut job = rig.spawn("read line");
    let root = File::open(format!("/proc/{}/root", job.id())).expect("opened");
    tell(&rig, &Order::Keep(None));
    // Until those of the first renewal have expired.
    std::thread::sleep(Duration::from_secs(16));
    tell(&rig, &Order::Frozen);
    // Its answer follows all earlier requests.
    nix::sys::statvfs::fstatvfs(&root).expect("an answer");
    let inode = fs::metadata(&rig.home).expect("found").ino();
    let stat = || assert_eq!(root.metadata().expect("found").ino(), inode);
    assert_eq!(rig.traffic(stat).0, 0);
    job.kill().expect("killed");
    job.wait().expect("reaped");
}

#[test]
#[ignore = "needs root"]
fn a_restore_caches_only_after_the_freeze() {
    let rig = Served::new();
    rig.run("mkdir -p $H/a/b; echo one >$H/a/b/f");
    let size = || fs::metadata(rig.away.join("a/b/f")).expect("found").len();
    tell(&rig, &Order::Keep(None));
    assert_eq!(size(), 4);
    assert!(rig.traffic(|| assert_eq!(size(), 4)).0 >= 3);
    // The job's last change, whose invalidation the restore would overtake.
    rig.link.with(|link| link.latency = crate::SLOW);
    fs::write(rig.home.join("a/b/f"), "one two").expect("written");
    tell(&rig, &Order::Frozen);
    assert_eq!(size(), 7);
    until(|| rig.traffic(|| assert_eq!(size(), 7)).0 == 0);
}

/// Returns how many reclaimed file pages this host has read again.
fn refaults() -> usize {
    fs::write("/proc/sys/vm/stat_refresh", "1").expect("refreshed");
    let all = fs::read_to_string("/proc/vmstat").expect("read");
    let count = all
        .lines()
        .find_map(|line| line.strip_prefix("workingset_refault_file "));
    count.expect("a counter").parse().expect("a number")
}

#[test]
#[ignore = "needs root"]
fn a_large_file_is_read_ahead_and_stays_cached() {
    let rig = Served::new();
    let content: Vec<u8> = (0..16 << 20)
        .map(|index: u32| (index / 4093) as u8)
        .collect();
    fs::write(rig.home.join("large"), &content).expect("written");
    let read = || {
        let (mut file, mut part) = (
            File::open(rig.away.join("large")).expect("opened"),
            vec![0; 16 << 10],
        );
        for expected in content.chunks(part.len()) {
            file.read_exact(&mut part).expect("read");
            assert!(part == expected);
        }
    };
    let (cold, before) = (rig.traffic(read), refaults());
    let warm = rig.traffic(read);
    // Reclaim may take a page at any time. An invalidation causes no refault.
    let reclaimed = refaults() - before;
    assert!(
        cold.0 < 64 && warm.1 < 4096 * (1 + 2 * reclaimed),
        "{cold:?} {warm:?} {reclaimed}"
    );
}

#[test]
#[ignore = "needs root"]
fn stat_follows_changes_at_home_without_asking() {
    let rig = Served::new();
    rig.run("mkdir $H/d; echo >$H/d/f");
    let stat = |name| {
        fs::metadata(rig.away.join(name))
            .map(|own| (own.len(), own.mode() & 0o777, own.nlink()))
            .ok()
    };
    let mode = stat("d/f").expect("found").1;
    assert_eq!(
        rig.traffic(|| (0..100).for_each(|_| assert!(stat("d/f").is_some())))
            .0,
        0
    );
    for (script, expected) in [
        ("echo >>f", Some((2, mode, 1))),
        ("chmod 400 f", Some((2, 0o400, 1))),
        ("ln f ../twin", Some((2, 0o400, 2))),
        ("rm ../twin", Some((2, 0o400, 1))),
        ("cd ..; mv d e", None),
    ] {
        assert!(rig
            .shell(&rig.home.join("d"), script)
            .status()
            .expect("run")
            .success());
        until(|| stat("d/f") == expected);
    }
}

#[test]
#[ignore = "needs root"]
fn a_file_that_is_being_written_at_home_is_not_cached() {
    let rig = Served::slow();
    rig.run("touch $H/log");
    let mut writer = File::options()
        .append(true)
        .open(rig.home.join("log"))
        .expect("opened");
    let mut reader = File::open(rig.away.join("log")).expect("opened");
    for (count, line) in (1..).zip(["a\n", "b\n", "c\n"]) {
        writer.write_all(line.as_bytes()).expect("written");
        assert_eq!(reader.metadata().expect("found").len(), 2 * count);
        assert_eq!(std::io::read_to_string(&mut reader).expect("read"), line);
    }
}

#[test]
#[ignore = "needs root"]
fn open_files_and_mappings_follow_a_later_writer_at_home() {
    let rig = Served::new();
    let found = rig.python(
        "
open(H + '/f', 'w').write('aaaa'); file = open('f', 'rb', 0)
shared = mmap.mmap(file.fileno(), 4, access=mmap.ACCESS_READ); print(shared[:], file.read())
for text in (b'bbbb', b'cccc'):
    with open(H + '/f', 'r+b') as other: other.write(text)
    until(lambda: shared[:] == text)
open(H + '/f', 'a').write('d'); until(lambda: os.pread(file.fileno(), 9, 0) == b'ccccd')",
    );
    assert_eq!(found, "b'aaaa' b'aaaa'\n");
}

/// As fsx, but either host makes each change, and both check it.
#[test]
#[ignore = "needs root"]
fn random_changes_of_both_hosts_give_one_file() {
    let rig = Served::new();
    let found = rig.python(
        "
import random
random.seed(1); model = bytearray(); open('f', 'w').close()
for step in range(400):
    with open(random.choice(['f', H + '/f']), 'r+b', 0) as file:
        for _ in range(random.randint(1, 4)):
            start, data = random.randrange(200_000), random.randbytes(random.choice([1, 100, 5000, 70_000]))
            end, kind = start + len(data), random.choice('wwwtmr')
            if kind == 'w':
                os.pwrite(file.fileno(), data, start); model += bytes(max(0, end - len(model))); model[start:end] = data
            elif kind == 't':
                file.truncate(start); model = model[:start] + bytes(max(0, start - len(model)))
            elif kind == 'm' and end <= len(model):
                with mmap.mmap(file.fileno(), 0) as shared: shared[start:end] = model[start:end] = data
            else:
                assert os.pread(file.fileno(), len(data), start) == model[start:end], step
    assert open(random.choice(['f', H + '/f']), 'rb').read() == model, step
print(step)",
    );
    assert_eq!(found, "399\n");
}

#[test]
#[ignore = "needs root"]
fn the_server_does_not_keep_the_blocks_of_a_removed_file() {
    let rig = Served::with(|setup| setup.mount = Some(("tmpfs", "size=1m")));
    let found = rig.python(
        "
for remove in (lambda: os.unlink('big'), lambda: os.unlink(H + '/big')):
    with open('big', 'wb') as file: file.write(bytes(900_000))
    open('big', 'rb').read(); remove()
    until(lambda: os.statvfs(H).f_bfree == os.statvfs(H).f_blocks)
print(os.listdir())",
    );
    assert_eq!(found, "[]\n");
}

#[test]
#[ignore = "needs root"]
fn sendfile_right_after_an_open_has_the_new_size() {
    let rig = Served::slow();
    let found = rig.python(
        "
open(H + '/f', 'w').write('old'); open('f').read(); open(H + '/f', 'a').write(' and new')
os.sendfile(1, os.open('f', os.O_RDONLY), 0, 99)",
    );
    assert_eq!(found, "old and new");
}

#[test]
#[ignore = "needs root"]
fn an_open_has_the_new_size_if_the_system_call_of_its_task_cannot_be_read() {
    // With an /etc of its own, the client has a private mount namespace.
    let rig = Served::with(|setup| (setup.uid, setup.etc) = (0, Some("")));
    rig.link.with(|link| link.latency = 10 * crate::SLOW);
    let client = rig.client.pid;
    let found = rig.python(&format!("
subprocess.run(f'nsenter -t {client} -m mount --bind /proc/{client}/clear_refs /proc/{{os.getpid()}}/syscall'.split(), check=True)
open(H + '/f', 'w').write('old'); os.listdir(); os.stat('f'); open(H + '/f', 'a').write(' and new')
os.sendfile(1, os.open('f', os.O_RDONLY), 0, 99)"));
    assert_eq!(found, "old and new");
    rig.wait_for_report("cannot read the system call");
}

#[test]
#[ignore = "needs root"]
fn the_read_ahead_of_a_view_follows_the_round_trip() {
    let view = Served::view();
    let kib =
        || view.run("stat -f / >/dev/null; cat /sys/class/bdi/0:$(stat -c %Ld /)/read_ahead_kb");
    until(|| kib() == "2048\n");
    view.link
        .with(|state| state.latency = Duration::from_millis(15));
    view.link.cut();
    view.connect();
    until(|| kib() == "8192\n");
}

#[test]
#[ignore = "needs root"]
fn a_file_that_the_job_has_written_and_closed_follows_changes_at_home() {
    let found = Served::new().python(
        "
with open('f', 'w') as file: file.write('aaaa')
os.statvfs('.'); os.stat('f'); os.chmod(H + '/f', 0o600); until(lambda: os.stat('f').st_mode & 0o777 == 0o600)
print(open('f').read()); fd = os.open('f', os.O_WRONLY); os.write(fd, b'bb'); os.close(fd); print(open('f').read())
with open(H + '/f', 'r+b') as file, mmap.mmap(file.fileno(), 4) as shared: shared[:] = b'cccc'
print(open('f').read())",
    );
    assert_eq!(found, "aaaa\nbbaa\ncccc\n");
}

#[test]
#[ignore = "needs root"]
fn a_directory_that_the_job_fills_follows_changes_at_home() {
    Served::new().python(
        "
os.mkdir('d')
for mode in (0o700, 0o750, 0o755):
    for name in 'ab': open(f'd/{name}{mode}', 'w').close()
    os.stat('d'); os.chmod(H + '/d', mode); until(lambda: os.stat('d').st_mode & 0o777 == mode)",
    );
}
